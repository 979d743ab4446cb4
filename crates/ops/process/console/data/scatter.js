// Draws points while they are laid out, and lets a pointer or the arrow keys choose one.

import { pause } from "../lib/api.js";
import { fill, h } from "../lib/dom.js";

/** @typedef {import("./projection.js").Point} Point */

const MARGIN = 24;
/** The layout computes for this long between two drawings. */
const SLICE_MS = 30;
/** A pointer chooses a point within this many pixels. */
const REACH = 16;

/**
 * @param {number} length
 * @param {object} source
 * @param {(points: Point[]) => Iterator<unknown>} source.layout
 * @param {(at: number) => Child} source.describe
 * @param {(at: number) => number[]} source.neighbours
 * @param {(at: number) => void} source.open
 */
export function scatter(length, { layout, describe, neighbours, open }) {
  const points = Array.from({ length }, () => /** @type {Point} */ ([0, 0]));
  const label = "Map of the rows. The arrow keys choose one, and Enter opens it.";
  const canvas = h("canvas", { tabindex: 0, role: "application", "aria-label": label, "aria-busy": "true" });
  const tip = h("div", { class: "tip", hidden: true, "aria-live": "polite" });
  /** @type {Point[]} */
  let pixels = [];
  /** @type {string[]} */
  let colours = [];
  let chosen = -1;

  function draw() {
    const size = [canvas.clientWidth, canvas.clientHeight];
    [canvas.width, canvas.height] = size.map((side) => side * devicePixelRatio);
    const [toX, toY] = size.map((side, axis) => {
      const values = points.map((point) => point[axis]);
      const [low, high] = [Math.min(...values), Math.max(...values)];
      return (/** @type {number} */ value) =>
        MARGIN + (side - 2 * MARGIN) * (high > low ? (value - low) / (high - low) : 0.5);
    });
    pixels = points.map(([x, y]) => [toX(x), toY(y)]);
    const context = canvas.getContext("2d");
    if (!context) return;
    context.scale(devicePixelRatio, devicePixelRatio);
    pixels.forEach(([x, y], at) => {
      context.globalAlpha = at === chosen ? 1 : 0.8;
      context.fillStyle = colours[at];
      context.beginPath();
      context.arc(x, y, at === chosen ? 8 : length > 200 ? 3.5 : 5, 0, 2 * Math.PI);
      context.fill();
    });
    context.beginPath();
    for (const other of chosen < 0 ? [] : neighbours(chosen)) {
      context.moveTo(...pixels[chosen]);
      context.lineTo(...pixels[other]);
    }
    context.strokeStyle = getComputedStyle(canvas).color;
    context.stroke();
  }

  /** @param {number} at */
  function choose(at) {
    if (at === chosen) return;
    chosen = at;
    draw();
    tip.hidden = at < 0;
    if (at < 0) return;
    const [x, y] = pixels[at];
    const side = (/** @type {boolean} */ isBefore) => (isBefore ? "calc(-100% - 12px)" : "12px");
    const translate = `${side(x > canvas.clientWidth / 2)} ${side(y > canvas.clientHeight / 2)}`;
    Object.assign(tip.style, { left: `${x}px`, top: `${y}px`, translate });
    fill(tip, describe(at));
  }

  /** @param {MouseEvent} event */
  function chooseNearest({ offsetX, offsetY }) {
    const distances = pixels.map(([x, y]) => Math.hypot(x - offsetX, y - offsetY));
    const nearest = Math.min(...distances);
    choose(nearest <= REACH ? distances.indexOf(nearest) : -1);
  }

  async function arrange() {
    const steps = layout(points);
    for (let isDone = false; !isDone;) {
      await pause(0);
      if (!canvas.isConnected) return;
      for (const end = performance.now() + SLICE_MS; !isDone && performance.now() < end;) isDone = !!steps.next().done;
      draw();
    }
    canvas.removeAttribute("aria-busy");
  }

  canvas.addEventListener("pointermove", chooseNearest);
  canvas.addEventListener("pointerleave", () => choose(-1));
  canvas.addEventListener("click", (event) => {
    chooseNearest(event);
    if (chosen >= 0) open(chosen);
  });
  canvas.addEventListener("keydown", (event) => {
    if (event.key === "Enter" && chosen >= 0) open(chosen);
    else if (event.key === "ArrowRight" || event.key === "ArrowDown") choose((chosen + 1) % length);
    else if (event.key === "ArrowLeft" || event.key === "ArrowUp") choose((Math.max(chosen, 0) + length - 1) % length);
    else return;
    event.preventDefault();
  });
  new ResizeObserver(draw).observe(canvas);
  arrange();
  return {
    element: h("div", { class: "scatter" }, canvas, tip),
    /** @param {string[]} chosenColours */
    setColours(chosenColours) {
      colours = chosenColours;
      draw();
    },
  };
}
