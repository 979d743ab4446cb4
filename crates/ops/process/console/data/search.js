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
import { passageColumns } from "./passages.js";
import { filterInput, rowColumns, similarColumn, textOf } from "./rows.js";

const EXPLAIN = "$explain";
/** Stands for all fields that take a text. */
const HYBRID = "All (hybrid)";
/** With fewer hits of each field, the limit would change which row is best. */
const FUSED_HITS_MIN = 100;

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
 * @param {{hits: Row[], took: number, metric: string, passages: import("../lib/widgets.js").Column<Row>[]}} result
 */
function hitCards(target, about, { hits, took, metric, passages }) {
  if (!hits.length) return card("", empty("search", "No hits", "Loosen the filter, or search for something else."));
  const largest = Math.max(...hits.map((hit) => Math.abs(hit.distance))) || 1;
  const score = (/** @type {Row} */ { distance }) => [
    h("span", { class: "bar" }, h("i", { style: { width: `${(100 * Math.abs(distance)) / largest}%` } })),
    Number(distance).toFixed(4),
  ];
  const columns = rowColumns(target, about, hits, ["distance", EXPLAIN]).map(
    (column) => passages.find((it) => it[0] === column[0]) ?? column,
  );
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
    const names = fieldsBy[by.value].map((it) => it.name);
    if (by.value === "Text" && names.length > 1) names.unshift(HYBRID);
    fill(field, [...select(names).options]);
    field.selectedIndex = 0;
    showHint();
  };
  const showHint = () => {
    const example = metricOfField().startsWith("MAX_SIM") ? "[[0.1, 0.2, …], …]" : "[0.1, 0.2, …]";
    /** @type {Record<string, string>} */
    const hints = {
      Row: `The ${keyOf(about).name} of a row`,
      Vector: `${example} for ${by.value === "Vector" && typeName(fieldsBy.Vector[field.selectedIndex])}`,
      Text: "Some words",
    };
    explain.disabled = field.value === HYBRID;
    text.placeholder = hints[by.value];
  };
  const search = async () => {
    const isHybrid = field.value === HYBRID;
    const metric = isHybrid ? "RRF" : metricOfField();
    const words = by.value === "Text" && text.value;
    const asked = { ...wanted(by.value, text.value), filter: filter.value };
    const shared = {
      ...target,
      limit: limit.valueAsNumber,
      outputFields: scalarOutputs(about),
      consistencyLevel: "Strong",
    };
    const began = performance.now();
    const hits = isHybrid
      ? await rest("entities/hybrid_search", {
          ...shared,
          search: computed.map((it) => ({
            ...asked,
            annsField: it.name,
            limit: Math.max(shared.limit, FUSED_HITS_MIN),
          })),
          rerank: { strategy: "rrf", params: { k: 60 } },
        })
      : await rest("entities/search", {
          ...shared,
          ...asked,
          annsField: field.value,
          searchParams: { params: explain.checked ? { explain: true } : {} },
        });
    const took = performance.now() - began;
    return {
      hits,
      took,
      metric,
      passages: words && hits.length ? await passageColumns(target, about, hits, words) : [],
    };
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
