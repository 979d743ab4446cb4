// Builds elements. A string always becomes text, never HTML.

/**
 * @template {Element} E
 * @param {E} element
 * @param {Record<string, Json>} attributes
 * @param {Child[]} children
 */
function build(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (value === undefined || value === false) continue;
    if (name.startsWith("on")) element.addEventListener(name.slice(2), value);
    // The content security policy refuses the attribute, but not the property.
    else if (name === "style" && element instanceof HTMLElement) Object.assign(element.style, value);
    else element.setAttribute(name, value === true ? "" : String(value));
  }
  fill(element, children);
  return element;
}

/**
 * @template {keyof HTMLElementTagNameMap} K
 * @param {K} tag
 * @param {Record<string, Json>} attributes `on…` are listeners
 * @param {Child[]} children
 */
export function h(tag, attributes = {}, ...children) {
  return build(document.createElement(tag), attributes, children);
}

/**
 * @param {string} tag
 * @param {Record<string, Json>} attributes
 * @param {Child[]} children
 */
export function svg(tag, attributes, ...children) {
  return build(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);
}

/**
 * @param {Child} child
 * @returns {(Node | string)[]}
 */
function nodes(child) {
  if (Array.isArray(child)) return child.flatMap(nodes);
  if (child === false || child === null || child === undefined) return [];
  return [child instanceof Node ? child : String(child)];
}

/**
 * Replaces the children of an element. The keyboard's focus moves to the new control of the same name.
 * @param {Element} element
 * @param {Child[]} children
 */
export function fill(element, ...children) {
  const focused = element.contains(document.activeElement) ? document.activeElement : null;
  element.replaceChildren(...nodes(children));
  if (!focused || focused.isConnected) return;
  const name = (/** @type {Element} */ control) => control.getAttribute("aria-label") ?? control.textContent;
  const same = [...element.querySelectorAll(focused.tagName)].find((control) => name(control) === name(focused));
  if (same instanceof HTMLElement) same.focus({ preventScroll: true });
}

const ICONS = {
  collections: "M4 6c0-4 16-4 16 0s-16 4-16 0v12c0 4 16 4 16 0V6M4 12c0 4 16 4 16 0",
  nodes: "M4 4h16v6H4zM4 14h16v6H4zM8 7h.01M8 17h.01",
  activity: "M3 12h4l3-8 4 16 3-8h4",
  jobs: "M10 6h10M10 12h10M10 18h10M3 6l1.5 1.5L7 5M3 12l1.5 1.5L7 11M4 18h2",
  shield: "M12 3l8 3v6c0 5-4 8-8 9-4-1-8-4-8-9V6zM9 12l2 2 4-4",
  history: "M3.5 12a8.5 8.5 0 1 0 3-6.5L3.5 8M3.5 4v4h4M12 8v4l3 2",
  archive: "M3 5h18v4H3zM5 9v10h14V9M10 13h4",
  globe: "M3 12a9 9 0 1 0 18 0 9 9 0 1 0-18 0h18M12 3c5 5 5 13 0 18-5-5-5-13 0-18",
  user: "M8 8a4 4 0 1 0 8 0 4 4 0 1 0-8 0M4 21c0-8 16-8 16 0",
  lock: "M5 11h14v9H5zM8 11V8c0-5.5 8-5.5 8 0v3",
  key: "M4 16a4 4 0 1 0 8 0 4 4 0 1 0-8 0M11 13l9-9M16 8l3 3",
  search: "M4 11a7 7 0 1 0 14 0 7 7 0 1 0-14 0M16 16l5 5",
  alert: "M12 4l9 16H3zM12 10v4M12 17h.01",
  terminal: "M3 5h18v14H3zM7 10l3 2-3 2M13 15h4",
  upload: "M12 16V4M7 9l5-5 5 5M4 16v4h16v-4",
  theme: "M20 14A8 8 0 1 1 10 4a7 7 0 0 0 10 10z",
  menu: "M4 7h16M4 12h16M4 17h16",
};

/** @typedef {keyof typeof ICONS} Icon */

/** @param {Icon} name */
export function icon(name) {
  return svg("svg", { class: "icon", viewBox: "0 0 24 24", "aria-hidden": "true" }, svg("path", { d: ICONS[name] }));
}
