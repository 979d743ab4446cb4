// Reads the metrics of the process that serves the console.

import { http } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { bytes } from "../lib/format.js";
import { load } from "../lib/loading.js";
import { card, muted } from "../lib/widgets.js";

/** @typedef {{name: string, labels: Record<string, string>, value: number}} Sample */

/** @returns {Promise<Sample[]>} */
export async function readMetrics() {
  /** @type {string} */
  const text = await http("metrics");
  return [...text.matchAll(/^(\w+)(?:\{(.*)\})? (\S+)$/gm)].map(([, name, labels = "", value]) => ({
    name,
    labels: Object.fromEntries([...labels.matchAll(/(\w+)="((?:[^"\\]|\\.)*)"/g)].map((pair) => pair.slice(1))),
    value: Number(value),
  }));
}

/** @type {(samples: Sample[], name: string) => number} */
const sum = (samples, name) => samples.reduce((total, it) => (it.name === name ? total + it.value : total), 0);

export function memoryCard() {
  const read = async () => (await readMetrics()).filter(({ name }) => name.startsWith("holdfast_runtime_memory_"));
  const show = (/** @type {Sample[]} */ samples) => {
    const budget = sum(samples, "holdfast_runtime_memory_budget_bytes");
    const kinds = samples.filter(({ name }) => name === "holdfast_runtime_memory_bytes");
    kinds.sort((a, b) => a.labels.kind.localeCompare(b.labels.kind));
    const used = sum(kinds, "holdfast_runtime_memory_bytes");
    const parts = kinds.map((it, at) =>
      h("i", { class: `series-${at % 6}`, style: { width: `${(100 * it.value) / budget}%` } }),
    );
    const legend = kinds.map((it, at) =>
      h("li", {}, h("i", { class: `series-${at % 6}` }), it.labels.kind, muted(bytes(it.value))),
    );
    return h(
      "div",
      { class: "stack padded" },
      h("p", {}, h("strong", {}, bytes(used)), ` of a budget of ${bytes(budget)}`),
      h("div", { class: "meter" }, parts),
      h("ul", { class: "legend inline" }, legend),
    );
  };
  return card("Memory of this process", load(read, show, 5000));
}
