// A map of a sample of the vectors, coloured by a field.

import { rest } from "../lib/api.js";
import { fill, h } from "../lib/dom.js";
import { count, number, short } from "../lib/format.js";
import { load } from "../lib/loading.js";
import { card, empty, labelled, muted, select, submit, toolbar } from "../lib/widgets.js";
import { arePassages } from "./documents.js";
import { byRows, countRows, keyOf, readableVectors, scalarOutputs } from "./fields.js";
import { nearestOf, neighbourLayout, normalized, principalComponents } from "./projection.js";
import { showRow } from "./row.js";
import { filterInput, textOf } from "./rows.js";
import { scatter } from "./scatter.js";

const SAMPLE_ROWS = 1000;
/** The sample consists of this many runs of rows. */
const RUNS = 10;
/** The server's limit for offset and limit together. */
const REACH = 16384;
const PALETTE = ["#14a39a", "#f08c2e", "#6474e5", "#e0527e", "#7cb52f", "#a662d6", "#2fa4e0", "#d1ab14", "#b0694a"];
const OTHER = "#8b95a1";
/** Sparse vectors are hashed into this many dimensions. */
const SPARSE_DIM = 256;

/** @param {number} bits */
function float16(bits) {
  const [exponent, fraction] = [(bits >> 10) & 31, (bits & 1023) / 1024];
  return (bits >> 15 ? -1 : 1) * (exponent ? 2 ** (exponent - 15) * (1 + fraction) : 2 ** -14 * fraction);
}

/**
 * @param {Json} value a vector as REST returns it
 * @param {string} type
 */
function elements(value, type) {
  if (type === "FloatVector") return Float32Array.from(value);
  if (type === "SparseFloatVector") {
    const dense = new Float32Array(SPARSE_DIM);
    for (const [index, weight] of Object.entries(value)) dense[Math.imul(Number(index), 0x9e3779b1) >>> 24] += weight;
    return dense;
  }
  const raw = Uint8Array.from(atob(value), (character) => character.charCodeAt(0));
  if (type === "Int8Vector") return Float32Array.from(new Int8Array(raw.buffer));
  if (type === "BinaryVector")
    return new Float32Array(raw.length * 8).map((_, bit) => (raw[bit >> 3] >> (bit & 7)) & 1);
  const halves = new Uint16Array(raw.buffer);
  if (type === "Float16Vector") return Float32Array.from(halves, float16);
  return new Float32Array(Uint32Array.from(halves, (bits) => bits << 16).buffer);
}

/**
 * @param {Target} target
 * @param {string} filter
 * @param {string[]} outputFields
 */
async function fetchSample(target, filter, outputFields) {
  const total = await countRows(target, filter);
  const runs = total > SAMPLE_ROWS ? RUNS : 1;
  const stride = Math.floor(Math.min(total, REACH) / runs);
  const request = { ...target, filter, outputFields, limit: SAMPLE_ROWS / runs, consistencyLevel: "Strong" };
  const parts = Array.from({ length: runs }, (_, run) => rest("entities/query", { ...request, offset: run * stride }));
  /** @type {Row[]} */
  const rows = (await Promise.all(parts)).flat();
  return { total, rows };
}

/**
 * A colour for each row, and the legend: a scale for many numbers, else the most frequent values.
 * @param {Row[]} rows
 * @param {string} name
 * @param {Field} [field]
 */
function colouring(rows, name, field) {
  const values = rows.map((row) => textOf(row[name], field));
  /** @type {Map<string, number>} */
  const counts = new Map();
  for (const value of values) counts.set(value, (counts.get(value) ?? 0) + 1);
  /** @type {(colour: string, text: string, note?: string) => Child} */
  const entry = (colour, text, note) =>
    h("li", {}, h("i", { style: { background: colour } }), h("span", { title: text }, text), muted(note));
  const numbers = values.filter((value) => value !== "null").map(Number);
  if (counts.size > PALETTE.length && numbers.every(Number.isFinite)) {
    const [low, high] = [Math.min(...numbers), Math.max(...numbers)];
    const shade = (/** @type {number} */ share) => `oklch(${0.5 + 0.32 * share} 0.15 ${290 - 190 * share})`;
    const label = (/** @type {number} */ value) => (high - low > 10 && high < 1e6 ? value.toFixed(0) : short(value));
    return {
      colours: values.map((value) => (value === "null" ? OTHER : shade((Number(value) - low) / (high - low)))),
      legend: [1, 0.75, 0.5, 0.25, 0].map((share) => entry(shade(share), label(low + share * (high - low)))),
    };
  }
  const frequent = [...counts].sort((a, b) => b[1] - a[1]).slice(0, PALETTE.length);
  const others = frequent.reduce((left, [, times]) => left - times, rows.length);
  return {
    colours: values.map((value) => PALETTE[frequent.findIndex(([it]) => it === value)] ?? OTHER),
    legend: [
      frequent.map(([value, times], at) => entry(PALETTE[at], value, number(times))),
      others > 0 && entry(OTHER, "others", number(others)),
    ],
  };
}

/**
 * @param {Target} target
 * @param {Description} about
 * @param {Field} field
 * @param {string} layout
 * @param {{total: number, rows: Row[]}} sample
 */
function map(target, about, field, layout, sample) {
  const rows = sample.rows.filter((row) => row[field.name]);
  if (rows.length < 2)
    return empty("search", "Too few rows for a map", "It needs two with a vector. Insert some, or loosen the filter.");
  const isCosine = about.indexes.some((index) => index.fieldName === field.name && index.metricType === "COSINE");
  const vectors = rows
    .map((row) => elements(row[field.name], field.type))
    .map((it) => (isCosine ? normalized(it) : it));
  const names = [...new Set(rows.flatMap(Object.keys))].filter((name) => name !== field.name);
  const fieldOf = (/** @type {string} */ name) => about.fields.find((it) => it.name === name);
  const plot = scatter(rows.length, {
    layout: (points) => (layout === "PCA" ? principalComponents : neighbourLayout)(vectors, points),
    describe: (at) =>
      names
        .slice(0, 6)
        .map((name) => h("div", {}, muted(`${name} `), textOf(rows[at][name], fieldOf(name)).slice(0, 80))),
    neighbours: nearestOf(vectors),
    open: (at) => showRow(target, about, rows[at][keyOf(about).name]),
  });
  // At first, the field with the fewest different values, if it has several and most rows have one.
  const variety = (/** @type {string} */ name) => new Set(rows.map((row) => textOf(row[name]))).size;
  const isFilled = (/** @type {string} */ name) =>
    rows.filter((row) => (row[name] ?? "") !== "").length > rows.length / 2;
  const telling = names.filter((name) => variety(name) > 1 && isFilled(name));
  const [simplest] = telling.sort((a, b) => variety(a) - variety(b));
  // The position of a passage says less than its document.
  const first = arePassages(about) && telling.includes("path") ? "path" : simplest;
  const legend = h("ul", { class: "legend" });
  const recolour = () => {
    const chosen = colouring(rows, colourBy.value, fieldOf(colourBy.value));
    plot.setColours(chosen.colours);
    fill(legend, chosen.legend);
  };
  const colourBy = select(names, first, { onchange: recolour });
  recolour();
  const reach = sample.total > REACH ? `, from the first ${number(REACH)} by key` : "";
  const note = h(
    "small",
    {},
    `${number(rows.length)} of ${count(sample.total, "row")}${reach}. Lines lead from a point to its nearest neighbours among them. Choose it to see its row.`,
  );
  return h(
    "div",
    { class: "map" },
    plot.element,
    h("div", { class: "stack" }, labelled("Colour by", colourBy), legend, note),
  );
}

/** @type {import("./collection.js").Tab} */
export function mapTab(target, about) {
  const fields = readableVectors(about);
  if (!fields.length)
    return card("", empty("search", "Nothing to map", "The terms of a BM25 function can't be read. Try Search."));
  const shown = h("div");
  const draw = () => {
    const field = fields[vector.selectedIndex];
    const fetchIt = () => fetchSample(target, byRows(filter.value.trim()), [...scalarOutputs(about), field.name]);
    fill(
      shown,
      load(fetchIt, (sample) => map(target, about, field, layout.value, sample)),
    );
  };
  const vector = select(
    fields.map((it) => it.name),
    null,
    { onchange: draw },
  );
  const layout = select(["Neighbours", "PCA"], null, { onchange: draw });
  const filter = filterInput(about, "");
  draw();
  const controls = [
    labelled("Vector", vector),
    labelled("Layout", layout),
    h("div", { class: "grow" }, labelled("Filter", filter)),
  ];
  return card("", [toolbar(draw, controls, submit("Draw")), shown]);
}
