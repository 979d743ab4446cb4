// A search by a row, a vector or a text, and what the server did for it.

import { parseJson, rest } from "../lib/api.js";
import { fill, h } from "../lib/dom.js";
import { count, duration, number } from "../lib/format.js";
import { load } from "../lib/loading.js";
import {
  badge,
  card,
  checkbox,
  empty,
  input,
  labelled,
  muted,
  pagedTable,
  select,
  submit,
  toolbar,
} from "../lib/widgets.js";
import { allFields, isVector, keyOf, readableVectors, scalarOutputs, typeName } from "./fields.js";
import { filterInput, rowColumns, similarColumn, textOf } from "./rows.js";

const EXPLAIN = "$explain";

/**
 * The part of the request that says what to search for.
 * @param {string} by
 * @param {string} text
 */
function wanted(by, text) {
  if (by === "Row") return { ids: [text] };
  if (by === "Text") return { data: [text] };
  try {
    return { data: [JSON.parse(/^\s*[[{"]/.test(text) ? text : `[${text}]`)] };
  } catch {
    throw new Error('Write the vector as [0.1, 0.2, …], or a sparse one as {"7": 0.5}.');
  }
}

/** @param {Json} explanation */
function explained(explanation) {
  /** @type {Row[]} */
  const segments = typeof explanation === "string" ? parseJson(explanation) : explanation;
  /** @param {{condition: string, method: string}} step */
  const filterStep = (step) => `${step.condition} (${step.method})`;
  return pagedTable(segments, [
    ["Segment", (it) => textOf(it.segment)],
    ["State", (it) => badge(it.state)],
    ["Method", (it) => it.method],
    ["Rows", (it) => number(it.rows), "number"],
    ["Filter", (it) => it.filter.map(filterStep).join("; ") || muted("–")],
    ["Passed the filter", (it) => number(it.rows_passed), "number"],
    ["Distances", (it) => (it.distances === null ? muted("–") : number(it.distances)), "number"],
    ["Time", (it) => duration(it.microseconds / 1000), "number"],
  ]);
}

/**
 * @param {Target} target
 * @param {Description} about
 * @param {{hits: Row[], took: number, metric: string}} result
 */
function hitCards(target, about, { hits, took, metric }) {
  if (!hits.length) return card("", empty("search", "No hits", "Loosen the filter, or search for something else."));
  const largest = Math.max(...hits.map((hit) => Math.abs(hit.distance))) || 1;
  const score = (/** @type {Row} */ { distance }) => [
    h("span", { class: "bar" }, h("i", { style: { width: `${(100 * Math.abs(distance)) / largest}%` } })),
    Number(distance).toFixed(4),
  ];
  const columns = rowColumns(target, about, hits, ["distance", EXPLAIN]);
  const hitTable = pagedTable(hits, [[metric, score, "score"], ...columns, similarColumn(target, about)]);
  return [
    card("Hits", hitTable, muted(`${count(hits.length, "hit")} in ${duration(took)}`)),
    hits[0][EXPLAIN] ? card("What the server did", explained(hits[0][EXPLAIN])) : null,
  ];
}

/** @type {import("./collection.js").Tab} */
export function searchTab(target, about, query) {
  const computed = about.fields.filter((it) => isVector(it) && it.isFunctionOutput);
  const stored = readableVectors(about);
  const inStructs = allFields(about).filter((it) => it.type === "ArrayOfVector");
  /** @type {Record<string, Field[]>} */
  const fieldsBy = { Row: stored, Vector: [...stored, ...inStructs], Text: computed };
  const ways = Object.keys(fieldsBy).filter((way) => fieldsBy[way].length);
  const by = select(ways, computed.length && !query.has("row") ? "Text" : ways[0], { onchange: () => adapt() });
  const field = select([], undefined, { onchange: () => showHint() });
  const metricOfField = () => about.indexes.find((index) => index.fieldName === field.value)?.metricType || "Distance";
  const text = input({ type: "search", required: true, value: query.get("row") ?? "" });
  const filter = filterInput(about, "");
  const limit = input({ type: "number", min: 1, value: 10, required: true, class: "short" });
  const explain = input({ type: "checkbox" });
  const results = h(
    "div",
    {},
    card("", empty("search", "Find the nearest rows", "Enter what to search for, and press Search.")),
  );
  const adapt = () => {
    fill(field, [...select(fieldsBy[by.value].map((it) => it.name)).options]);
    field.selectedIndex = 0;
    showHint();
  };
  const showHint = () => {
    const example = metricOfField().startsWith("MAX_SIM") ? "[[0.1, 0.2, …], …]" : "[0.1, 0.2, …]";
    /** @type {Record<string, string>} */
    const hints = {
      Row: `The ${keyOf(about).name} of a row`,
      Vector: `${example} for ${typeName(fieldsBy[by.value][field.selectedIndex])}`,
      Text: "Some words",
    };
    text.placeholder = hints[by.value];
  };
  const search = async () => {
    const metric = metricOfField();
    const began = performance.now();
    const hits = await rest("entities/search", {
      ...target,
      ...wanted(by.value, text.value),
      annsField: field.value,
      filter: filter.value,
      limit: limit.valueAsNumber,
      outputFields: scalarOutputs(about),
      searchParams: { params: explain.checked ? { explain: true } : {} },
      consistencyLevel: "Strong",
    });
    return { hits, took: performance.now() - began, metric };
  };
  const run = () =>
    fill(
      results,
      load(search, (result) => hitCards(target, about, result)),
    );
  adapt();
  if (text.value) run();
  const form = toolbar(
    run,
    labelled("Search by", by),
    h("div", { class: "grow" }, labelled("Search for", text)),
    labelled("In the field", field),
    h("div", { class: "break" }),
    h("div", { class: "grow" }, labelled("Filter", filter)),
    labelled("Limit", limit),
    checkbox("Explain", explain),
    submit("Search"),
  );
  return [card("", form), results];
}
