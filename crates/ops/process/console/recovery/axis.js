// The timeline itself: a span of time with marks, and a handle for the chosen moment.

import { fill, h } from "../lib/dom.js";
import { exactTime, localIso } from "../lib/format.js";

/** @typedef {{ms: number, moment: number, what: string, kind: "loss" | "change" | "backup"}} Mark */

const STEPS_S = [1, 2, 5, 10, 30, 60, 120, 300, 600, 1800, 3600, 7200, 21600, 43200, 86400, 172800, 604800, 2592000];
const TICKS_MAX = 7;
/** Positions of the handle. An arrow key moves it by one. */
const POSITIONS = 500;

/**
 * Round local times between two others.
 * @param {number} from
 * @param {number} to
 */
function ticks(from, to) {
  const step = 1000 * (STEPS_S.find((seconds) => (to - from) / (1000 * seconds) <= TICKS_MAX) ?? 31536000);
  const offset = new Date(from).getTimezoneOffset() * 60e3;
  const [start, end] = step >= 86400e3 ? [0, 10] : [11, step >= 60e3 ? 16 : 19];
  const found = [];
  for (let ms = Math.ceil((from - offset) / step) * step + offset; ms <= to; ms += step) {
    found.push({ ms, label: localIso(ms).slice(start, end) });
  }
  return found;
}

/**
 * @param {Mark[]} marks
 * @param {(ms: number) => void} onMove while the handle moves
 * @param {(ms: number) => void} onChoice
 */
export function axis(marks, onMove, onChoice) {
  let [from, to] = [0, 1];
  const moment = () => Math.round(from + ((to - from) * handle.valueAsNumber) / POSITIONS);
  /** @type {HTMLInputElement} */
  const handle = h("input", {
    type: "range",
    max: POSITIONS,
    "aria-label": "Moment on the timeline",
    oninput: () => onMove(moment()),
    onchange: () => onChoice(moment()),
  });
  const [pins, scale, past] = [h("div", { class: "pins" }), h("div", { class: "ticks" }), h("i")];
  const share = (/** @type {number} */ ms) => Math.max(0, Math.min(1, (ms - from) / (to - from || 1)));
  const left = (/** @type {number} */ ms) => ({ left: `${100 * share(ms)}%` });
  /** @param {Mark} mark */
  const pin = ({ ms, moment, what, kind }) => {
    const title = `${what}, ${exactTime(ms)}`;
    // The list of events has the same choices for the keyboard.
    return h("button", {
      type: "button",
      tabindex: -1,
      class: kind,
      style: left(ms),
      title,
      onclick: () => onChoice(moment),
    });
  };
  return {
    element: h("div", { class: "axis" }, pins, h("div", { class: "track" }, past, handle), scale),
    /** @type {(start: number, end: number) => void} */
    setSpan(start, end) {
      [from, to] = [start, end];
      fill(pins, marks.filter(({ ms }) => ms >= from && ms <= to + 1).map(pin));
      fill(
        scale,
        ticks(from, to).map(({ ms, label }) => h("span", { style: left(ms) }, label)),
      );
    },
    /** @param {number} ms */
    setMoment(ms) {
      handle.valueAsNumber = Math.round(POSITIONS * share(ms));
      handle.setAttribute("aria-valuetext", exactTime(ms));
      past.style.width = `${100 * share(ms)}%`;
    },
  };
}
