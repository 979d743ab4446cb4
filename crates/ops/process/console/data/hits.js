// The hits of a search, as cards.

import { h } from "../lib/dom.js";
import { paged } from "../lib/widgets.js";
import { arePassages, nextPassage } from "./documents.js";
import { keyOf } from "./fields.js";
import { excerpt } from "./passages.js";
import { rowColumns, similarColumn } from "./rows.js";

/** A longer text is shown as a passage, even if no function reads it. */
const SHORT_TEXT_CHARS = 120;

/**
 * @param {Target} target
 * @param {Description} about
 * @param {{hits: Row[], metric: string, marks: import("./passages.js").Marks}} result
 * @param {string[]} hidden keys that are not values of the row
 */
export function hitList(target, about, { hits, metric, marks }, hidden) {
  const key = keyOf(about).name;
  const [[, keyButton], ...columns] = rowColumns(target, about, hits, hidden);
  const similar = similarColumn(target, about);
  const largest = Math.max(...hits.map((hit) => Math.abs(hit.distance))) || 1;
  const isPassage = (/** @type {string} */ name) =>
    about.functions.some((it) => it.inputFieldNames.includes(name)) ||
    hits.some((hit) => typeof hit[name] === "string" && hit[name].length > SHORT_TEXT_CHARS);
  const passages = columns.map(([name]) => name).filter(isPassage);
  const others = columns.filter(([name]) => !passages.includes(name));

  const side = (/** @type {Row} */ hit) =>
    h(
      "div",
      { class: "rank" },
      h(
        "span",
        { class: "score", title: metric },
        h("span", { class: "bar" }, h("i", { style: { width: `${(100 * Math.abs(hit.distance)) / largest}%` } })),
        Number(hit.distance).toFixed(4),
      ),
      keyButton(hit),
      similar ? similar[1](hit) : null,
    );
  /** @type {(hit: Row, name: string) => Child} */
  const passage = (hit, name) =>
    typeof hit[name] === "string" &&
    h(
      "p",
      { class: "passage" },
      passages.length > 1 && h("small", {}, `${name} `),
      excerpt(hit[name], marks.get(name)?.get(hit[key])),
    );
  const fields = (/** @type {Row} */ hit) =>
    h(
      "dl",
      {},
      others
        .filter(([name]) => Object.hasOwn(hit, name) && hit[name] !== null)
        .map(([name, cell]) => h("div", {}, h("dt", {}, name), h("dd", {}, cell(hit)))),
    );
  const card = (/** @type {Row} */ hit) =>
    h(
      "li",
      {},
      side(hit),
      h(
        "div",
        { class: "found" },
        passages.map((name) => passage(hit, name)),
        fields(hit),
        arePassages(about) && nextPassage(target, hit),
      ),
    );
  return paged(hits, (shown) => h("ul", { class: "hits" }, shown.map(card)));
}
