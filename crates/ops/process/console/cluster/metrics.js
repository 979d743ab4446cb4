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

/**
 * @param {Sample[]} samples
 * @param {string} name
 * @param {(labels: Record<string, string>) => boolean} counts
 */
export function sum(samples, name, counts = () => true) {
  return samples.reduce((total, it) => (it.name === name && counts(it.labels) ? total + it.value : total), 0);
}

/**
 * A quantile of the calls between two readings in milliseconds, interpolated as Prometheus does. NaN without calls.
 * @param {Sample[]} before
 * @param {Sample[]} after
 * @param {string[]} calls
 * @param {number} share
 */
export function latency(before, after, calls, share) {
  /** @type {Map<number, number>} */
  const buckets = new Map();
  /** @type {(samples: Sample[], sign: number) => void} */
  const add = (samples, sign) => {
    for (const { name, labels, value } of samples) {
      if (name !== "holdfast_proxy_request_seconds_bucket" || !calls.includes(labels.rpc)) continue;
      const bound = labels.le === "+Inf" ? Infinity : 1000 * Number(labels.le);
      buckets.set(bound, (buckets.get(bound) ?? 0) + sign * value);
    }
  };
  add(after, 1);
  add(before, -1);
  const rank = share * (buckets.get(Infinity) ?? 0);
  let [low, below] = [0, 0];
  for (const [high, upTo] of [...buckets].sort((a, b) => a[0] - b[0])) {
    if (rank > 0 && upTo >= rank)
      return high === Infinity ? low : low + ((high - low) * (rank - below)) / (upTo - below);
    [low, below] = [high, upTo];
  }
  return NaN;
}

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
