// How many of the true nearest rows searches find: measured on request, and of the searches that clients send.

import { readMetrics } from "../cluster/metrics.js";
import { rest, restAnswer } from "../lib/api.js";
import { fill, h } from "../lib/dom.js";
import { duration, number } from "../lib/format.js";
import { load, messageOf } from "../lib/loading.js";
import {
  card,
  empty,
  input,
  labelled,
  muted,
  notice,
  progress,
  select,
  submit,
  table,
  toolbar,
} from "../lib/widgets.js";
import { countRows, readableVectors } from "./fields.js";
import { filterInput } from "./rows.js";

const QUERIES = 100;
const BATCH = 10;
/** @type {Record<string, [parameter: string, example: string] | undefined>} */
const EFFORTS = { Default: undefined, "Recall target": ["recall", "0.9"], ef: ["ef", "32"], nprobe: ["nprobe", "8"] };

/** @param {number} share */
const percent = (share) => `${(100 * share).toFixed(1)}%`;
/** @param {number[]} values */
const mean = (values) => values.reduce((sum, value) => sum + value, 0) / values.length;

/** @type {(recall: number, error: number) => Child} */
const recallBar = (recall, error) => [
  h("span", { class: "bar" }, h("i", { style: { width: percent(recall) } })),
  h("strong", {}, percent(recall)),
  error > 0 && muted(` ± ${(100 * error).toFixed(1)}`),
];

/**
 * The vectors of random rows that pass the filter.
 * @type {(target: Target, field: string, filter: string) => Promise<Json[]>}
 */
async function drawQueries(target, field, filter) {
  const total = await countRows(target, filter);
  const sample = total > QUERIES + 1 && `random_sample(${((QUERIES + 0.5) / total).toFixed(12)})`;
  /** @type {Row[]} */
  const rows = await rest("entities/query", {
    ...target,
    filter: [filter && `(${filter})`, sample].filter(Boolean).join(" and "),
    outputFields: [field],
    limit: QUERIES,
    consistencyLevel: "Strong",
  });
  const vectors = rows.map((row) => row[field]).filter(Boolean);
  if (!vectors.length) throw new Error("No row with a vector was found. Insert some, or loosen the filter.");
  return vectors;
}

/**
 * @param {Row} search a request without its vectors
 * @param {Json[]} queries
 * @param {(done: number) => void} onProgress
 */
async function measure(search, queries, onProgress) {
  const { limit, searchParams } = search;
  const recalls = [];
  let took = 0;
  for (let at = 0; at < queries.length; at += BATCH) {
    onProgress(at);
    const request = { ...search, data: queries.slice(at, at + BATCH), limit: limit + 1, consistencyLevel: "Strong" };
    const params = { ...searchParams.params, enable_recall_calculation: true };
    const compared = await restAnswer("entities/search", { ...request, searchParams: { params } });
    // A row finds itself, so one hit does not count.
    for (const recall of compared.recalls) recalls.push(Math.max(0, (recall * (limit + 1) - 1) / limit));
    const began = performance.now();
    await rest("entities/search", request);
    took += performance.now() - began;
  }
  const recall = mean(recalls);
  const error = Math.sqrt(mean(recalls.map((it) => (it - recall) ** 2)) / recalls.length);
  return { recall, error, lowest: Math.min(...recalls), queries: recalls.length, ms: took / recalls.length };
}

/** @param {Row[]} results */
const resultTable = (results) =>
  table(results, [
    ["Recall", (it) => recallBar(it.recall, it.error), "score"],
    ["Effort", (it) => it.effort, "value"],
    ["Field", (it) => it.annsField, "wide"],
    ["Filter", (it) => it.filter || muted("none"), "value wide"],
    ["Limit", (it) => it.limit, "number"],
    ["Queries", (it) => it.queries, "number wide"],
    ["Worst query", (it) => percent(it.lowest), "number"],
    ["Time per query", (it) => duration(it.ms), "number"],
  ]);

/** @type {(target: Target, about: Description) => Child} */
function measureCard(target, about) {
  const field = select(readableVectors(about).map((it) => it.name));
  if (!field.length)
    return card(
      "",
      empty("search", "Nothing to measure", "It needs a field of stored vectors. Searches by BM25 are exact."),
    );
  const filter = filterInput(about, "");
  const limit = input({ type: "number", min: 1, max: 1000, value: 10, required: true, class: "short" });
  const value = input({ type: "number", min: 0, step: "any", required: true, disabled: true, class: "short" });
  const onchange = () => {
    value.value = EFFORTS[effort.value]?.[1] ?? "";
    value.disabled = !value.value;
  };
  const effort = select(Object.keys(EFFORTS), null, { onchange });
  const advice = `This searches for the vectors of ${QUERIES} random rows, and compares the hits with those of an exact search, which reads every vector.`;
  const [outcome, shown] = [
    h("div", { class: "break" }),
    h("div", {}, empty("activity", "Measure the recall", advice)),
  ];
  const start = submit("Measure");
  /** @type {Row[]} */
  const results = [];
  /** @type {Record<string, Json[]>} Efforts are compared on the same queries. */
  const drawn = {};
  const run = async () => {
    const parameter = EFFORTS[effort.value]?.[0];
    const searchParams = { params: parameter ? { [parameter]: value.valueAsNumber } : {} };
    const search = {
      ...target,
      annsField: field.value,
      filter: filter.value.trim(),
      limit: limit.valueAsNumber,
      searchParams,
    };
    const [label, key] = [`${effort.value} ${value.value}`, `${search.annsField} ${search.filter}`];
    start.disabled = true;
    try {
      drawn[key] ??= await drawQueries(target, search.annsField, search.filter);
      const measured = await measure(search, drawn[key], (done) => {
        if (!outcome.isConnected) throw new Error("The page was closed.");
        fill(outcome, progress((100 * done) / drawn[key].length, "Measured"));
      });
      results.unshift({ ...search, ...measured, effort: label });
      fill(shown, resultTable(results));
      fill(outcome);
    } catch (error) {
      fill(outcome, notice(messageOf(error), "bad"));
    }
    start.disabled = false;
  };
  const controls = [
    labelled("Vector", field),
    h("div", { class: "grow" }, labelled("Filter", filter)),
    labelled("Limit", limit),
    labelled("Effort", effort),
    labelled("Value", value),
  ];
  return card("", [toolbar(run, controls, start, outcome), shown]);
}

/** @param {Target} target */
async function readLive({ dbName, collectionName }) {
  /** @type {Record<string, Row>} */
  const found = {};
  for (const { name, labels, value } of await readMetrics()) {
    if (
      !name.startsWith("holdfast_collection_recall") ||
      labels.database !== dbName ||
      labels.collection !== collectionName
    )
      continue;
    const key = [labels.field, labels.filtered, labels.effort].join();
    found[key] = { ...labels, ...found[key], [name.replace("holdfast_collection_", "")]: value };
  }
  return Object.keys(found)
    .sort()
    .map((key) => found[key]);
}

/** @param {Row[]} classes */
function liveTable(classes) {
  if (!classes.length)
    return h(
      "p",
      { class: "padded muted" },
      "The server checks a few searches in the background, once a field has had a few dozen.",
    );
  return table(classes, [
    ["Recall", (it) => recallBar(it.recall, it.recall_error), "score"],
    ["Target", (it) => (it.effort === "fixed" ? muted("ef or nprobe") : percent(it.recall_target))],
    ["Field", (it) => it.field],
    ["Filtered", (it) => (it.filtered === "true" ? "yes" : "no")],
    ["Queries checked", (it) => number(it.recall_samples_total), "number"],
  ]);
}

/** @param {Description} about */
function effortNotice(about) {
  const effort = Number(about.properties?.find((it) => it.key === "search.effort")?.value);
  const text = `Searches make ${effort} times the calibrated effort. The server raises the property search.effort when they miss their target.`;
  return effort > 1 && notice(text);
}

/** @type {import("./collection.js").Tab} */
export const recallTab = (target, about) => [
  effortNotice(about),
  measureCard(target, about),
  card(
    "Recall of recent searches",
    load(() => readLive(target), liveTable, 10e3),
  ),
];
