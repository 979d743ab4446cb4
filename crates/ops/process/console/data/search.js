// A search by a row, a vector or a text, and what the server did for it.

import { parseJson, rest } from "../lib/api.js";
import { fill, h } from "../lib/dom.js";
import { count, duration, number } from "../lib/format.js";
import { load } from "../lib/loading.js";
import { remember } from "../lib/route.js";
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
import { hitList } from "./hits.js";
import { findMarks } from "./passages.js";
import { filterInput, textOf } from "./rows.js";

const EXPLAIN = "$explain";
/** Stands for all fields that take a text. */
const HYBRID = "All (hybrid)";
/** On a narrower screen, the options would push the hits out of sight. style.css has the same width. */
const WIDE_SCREEN = "(width >= 820px)";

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

/** @param {Field} field */
const isDefault = (field) => field.params?.some((it) => it.key === "default_anns_field");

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
 * @param {{hits: Row[], took: number, metric: string, marks: import("./passages.js").Marks}} result
 */
function resultCards(target, about, result) {
  const { hits, took, metric } = result;
  if (!hits.length) return card("", empty("search", "No hits", "Loosen the filter, or search for something else."));
  const list = hitList(target, about, result, ["distance", EXPLAIN]);
  return [
    card("Hits", list, muted(`${count(hits.length, "hit")} by ${metric} in ${duration(took)}`)),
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
  const usualWay = computed.length && !query.has("row") ? "Text" : ways[0];
  const by = select(ways, query.get("by") ?? usualWay, { onchange: () => adapt() });
  const field = select([], undefined, { onchange: () => showHint() });
  const metricOfField = () => about.indexes.find((index) => index.fieldName === field.value)?.metricType || "Distance";
  const text = input({ type: "search", required: true, value: query.get("for") ?? query.get("row") ?? "" });
  const filter = filterInput(about, query.get("filter") ?? "");
  const limit = input({ type: "number", min: 1, value: query.get("limit") ?? 10, required: true, class: "short" });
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
    // Without a name, the server would search only the default field of a collection that has one.
    const everyField = about.fields.some(isDefault) ? "*" : undefined;
    const began = performance.now();
    const hits = await rest("entities/search", {
      ...target,
      ...wanted(by.value, text.value),
      annsField: isHybrid ? everyField : field.value,
      filter: filter.value,
      limit: limit.valueAsNumber,
      outputFields: scalarOutputs(about),
      consistencyLevel: "Strong",
      searchParams: { params: explain.checked && !isHybrid ? { explain: true } : {} },
    });
    const took = performance.now() - began;
    return {
      hits,
      took,
      metric,
      marks: words && hits.length ? await findMarks(target, about, hits, words) : new Map(),
    };
  };
  const run = () => {
    remember({ by: by.value, for: text.value, in: field.value, filter: filter.value, limit: limit.value });
    fill(
      results,
      load(search, (result) => resultCards(target, about, result)),
    );
  };
  adapt();
  field.selectedIndex = Math.max(
    0,
    [...field.options].findIndex((it) => it.value === query.get("in")),
  );
  showHint();
  if (text.value) run();
  const options = h(
    "div",
    { class: "toolbar" },
    labelled("Search by", by),
    labelled("In the field", field),
    h("div", { class: "grow" }, labelled("Filter", filter)),
    labelled("Limit", limit),
    checkbox("Explain", explain),
  );
  const isOpen = matchMedia(WIDE_SCREEN).matches || filter.value !== "";
  const form = toolbar(
    run,
    h("div", { class: "grow" }, labelled("Search for", text)),
    submit("Search"),
    h("details", { class: "break", open: isOpen }, h("summary", {}, "Options"), options),
  );
  return [card("", form), results];
}
