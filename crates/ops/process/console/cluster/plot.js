// A line plot of the last minutes.

import { h, svg } from "../lib/dom.js";
import { clockTime } from "../lib/format.js";
import { card } from "../lib/widgets.js";

/** A plot shows at least this much time. */
const SPAN_MIN_MS = 60e3;

/**
 * The next of 1, 2, 4, 6, 8, 10, 20, … times a power of `base`.
 * @param {number} value
 * @param {number} base
 */
function roundUp(value, base) {
  const unit = base ** Math.floor(Math.log(value) / Math.log(base));
  const power = unit * 10 ** Math.floor(Math.log10(value / unit));
  return power * ([1, 2, 4, 6, 8].find((step) => step * power >= value) ?? 10);
}

/**
 * @param {string} title
 * @param {number[]} times
 * @param {[name: string, values: number[]][]} lines NaN leaves a gap
 * @param {(value: number) => string} format
 * @param {number} base of the unit's prefixes
 */
export function plot(title, times, lines, format, base = 1000) {
  const end = times.at(-1) ?? Date.now();
  const span = Math.max(SPAN_MIN_MS, end - (times[0] ?? end));
  const top = roundUp(Math.max(1, ...lines.flatMap(([, values]) => values.filter(Number.isFinite))), base);
  const paths = lines.map(([, values], series) => {
    const steps = values.map((value, at) => {
      if (!Number.isFinite(value)) return "";
      const point = `${100 - (100 * (end - times[at])) / span} ${100 - (100 * value) / top}`;
      return Number.isFinite(values[at - 1]) ? `L${point}` : `M${point}h0`;
    });
    return svg("path", { class: `series-${series}`, d: steps.join("") });
  });
  const grid = svg("path", { class: "grid", d: "M0 0h100M0 50h100M0 100h100" });
  const legend = lines.map(([name, values], series) => {
    const latest = values.at(-1) ?? NaN;
    return h(
      "li",
      {},
      h("i", { class: `series-${series}` }),
      name,
      h("strong", {}, Number.isFinite(latest) ? format(latest) : "–"),
    );
  });
  const labels = (/** @type {string[]} */ texts) => texts.map((text) => h("span", {}, text));
  return card(title, [
    h(
      "div",
      { class: "plot", "aria-hidden": "true" },
      h("div", { class: "y" }, labels([top, top / 2, 0].map(format))),
      svg("svg", { viewBox: "0 0 100 100", preserveAspectRatio: "none" }, grid, paths.reverse()),
      h("div", { class: "x" }, labels([end - span, end - span / 2, end].map(clockTime))),
    ),
    h("ul", { class: "legend inline padded" }, legend),
  ]);
}
