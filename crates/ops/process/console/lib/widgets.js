// The parts that pages are made of.

import { fill, h, icon } from "./dom.js";
import { dateTime, number } from "./format.js";

/** @type {(title: Child, about: Child, ...actions: Child[]) => HTMLElement} */
export const heading = (title, about, ...actions) =>
  h(
    "header",
    { class: "heading" },
    h("div", {}, h("h1", {}, title), about ? h("p", { class: "muted" }, about) : null),
    h("div", { class: "row" }, actions),
  );

/** @type {(title: string, content: Child, ...actions: Child[]) => HTMLElement} */
export const card = (title, content, ...actions) =>
  h(
    "section",
    { class: "card", "aria-label": title || undefined },
    title && h("header", {}, h("h2", {}, title), h("div", { class: "row" }, actions)),
    content,
  );

/** @type {(label: string, onclick: () => unknown, kind?: string, name?: string) => HTMLButtonElement} */
export const button = (label, onclick, kind = "", name = undefined) =>
  h("button", { type: "button", class: kind, onclick, "aria-label": name }, label);

/** @type {(label: string) => HTMLButtonElement} */
export const submit = (label) => h("button", { type: "submit", class: "primary" }, label);

/** @type {(text: Child, tone?: Tone) => HTMLElement} */
export const badge = (text, tone = "plain") => h("span", { class: `badge ${tone}` }, text);

/** @type {(...text: Child[]) => HTMLElement} */
export const muted = (...text) => h("span", { class: "muted" }, text);

/** @type {(text: Child) => HTMLElement} */
export const code = (text) => h("code", {}, text);

/** @type {(text: Child, tone?: Tone) => HTMLElement} */
export const notice = (text, tone = "plain") =>
  h("p", { class: `notice ${tone}`, role: tone === "bad" ? "alert" : undefined }, text);

/** @type {(ms: number) => HTMLElement} */
export const time = (ms) => h("time", { title: new Date(ms).toISOString() }, dateTime(ms));

/** @type {(percent: number, label: string) => HTMLElement} */
export const progress = (percent, label) => h("progress", { max: 100, value: percent, "aria-label": label });

/** @type {(items: [string, Child][]) => HTMLElement} */
export const stats = (items) =>
  h(
    "dl",
    { class: "stats" },
    items.map(([name, value]) => h("div", {}, h("dt", {}, name), h("dd", {}, value))),
  );

/**
 * Says why there is nothing to show, and what to do.
 * @type {(symbol: import("./dom.js").Icon, title: string, advice: Child, ...actions: Child[]) => HTMLElement}
 */
export const empty = (symbol, title, advice, ...actions) =>
  h(
    "div",
    { class: "empty" },
    icon(symbol),
    h("h2", {}, title),
    h("p", {}, advice),
    h("div", { class: "row" }, actions),
  );

/** @type {(label: string, control: HTMLElement, hint?: Child) => HTMLElement} */
export function labelled(label, control, hint) {
  control.setAttribute("aria-label", label);
  return h("label", { class: "field" }, h("span", {}, label), control, hint ? h("small", {}, hint) : null);
}

/** @type {(attributes?: Row) => HTMLInputElement} */
export const input = (attributes) => h("input", { autocomplete: "off", spellcheck: "false", ...attributes });

/** @type {(text: string, attributes?: Row) => HTMLTextAreaElement} */
export const textarea = (text, attributes) => h("textarea", { spellcheck: "false", ...attributes }, text);

/** @type {(label: string, control: HTMLInputElement) => HTMLElement} */
export const checkbox = (label, control) => h("label", { class: "check" }, control, label);

/** @type {(options: string[], chosen?: string | null, attributes?: Row) => HTMLSelectElement} */
export const select = (options, chosen, attributes) =>
  h(
    "select",
    attributes,
    options.map((option) => h("option", { value: option, selected: option === chosen }, option)),
  );

/** @type {(onsubmit: () => unknown, ...controls: Child[]) => HTMLFormElement} */
export function toolbar(onsubmit, ...controls) {
  const form = h("form", { class: "toolbar" }, controls);
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    onsubmit();
  });
  return form;
}

/**
 * @template T
 * @typedef {[title: string, cell: (item: T) => Child, className?: string]} Column
 */

/**
 * @template T
 * @param {T[]} items
 * @param {(Column<T> | false)[]} wanted
 */
export function table(items, wanted) {
  const columns = wanted.filter((column) => column !== false);
  const titles = columns.map(([title, , kind]) =>
    h("th", { scope: "col", class: kind }, title || h("span", { class: "unseen" }, "Actions")),
  );
  const cells = (/** @type {T} */ item) => columns.map(([, cell, kind]) => h("td", { class: kind }, cell(item)));
  const rows = items.map((item) => h("tr", {}, cells(item)));
  const whole = h("table", {}, h("thead", {}, h("tr", {}, titles)), h("tbody", {}, rows));
  // With the focus, the arrow keys scroll a table that is wider than the screen.
  return h("div", { class: "scroll", tabindex: 0 }, whole);
}

/**
 * @param {number} first position of the first item that is shown, from 0
 * @param {number} shown
 * @param {number} total
 * @param {(step: number) => void} turn
 */
export function pager(first, shown, total, turn, hasNext = first + shown < total) {
  return h(
    "footer",
    {},
    muted(`${number(first + 1)}–${number(first + shown)} of ${number(total)}`),
    h(
      "div",
      { class: "row" },
      h("button", { type: "button", disabled: first === 0, onclick: () => turn(-1) }, "Previous"),
      h("button", { type: "button", disabled: !hasNext, onclick: () => turn(1) }, "Next"),
    ),
  );
}

/**
 * A table that shows its items in pages.
 * @template T
 * @param {T[]} items
 * @param {(Column<T> | false)[]} columns
 * @param {{page: number}} [place]
 * @param {number} [size]
 */
export const pagedTable = (items, columns, place, size) => paged(items, (shown) => table(shown, columns), place, size);

/**
 * Shows items in pages.
 * @template T
 * @param {T[]} items
 * @param {(shown: T[]) => Child} show
 * @param {{page: number}} place outlives the element, so that a refresh stays on its page
 */
export function paged(items, show, place = { page: 0 }, size = 20) {
  const element = h("div");
  const turn = (/** @type {number} */ step) => {
    place.page = Math.max(0, Math.min(place.page + step, Math.ceil(items.length / size) - 1));
    const shown = items.slice(place.page * size, (place.page + 1) * size);
    fill(element, show(shown), items.length > size && pager(place.page * size, shown.length, items.length, turn));
  };
  turn(0);
  return element;
}
