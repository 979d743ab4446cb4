// The namespaces of a collection, in pages, and the choice of one.

import { rest } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { number } from "../lib/format.js";
import { later, load } from "../lib/loading.js";
import { current, go, href, wholeCollection } from "../lib/route.js";
import { card, empty, input, labelled, muted, submit, table, toolbar } from "../lib/widgets.js";
import { countRows } from "./fields.js";

const PAGE_NAMES = 20;

/**
 * The address of the current page for one namespace. The list itself leads to the rows.
 * @param {string} namespace
 */
function within(namespace) {
  const { page, query } = current();
  if (query.get("tab") === "namespaces") query.delete("tab");
  return href(page, { ...Object.fromEntries(query), namespace });
}

/**
 * Lists the namespaces, each with a link that opens it.
 * @param {Target} target
 */
export function namespaceList(target) {
  /** @type {string[]} The token of each page after the first, up to this one. */
  const tokens = [];
  const read = async () => {
    const page = tokens.length;
    const request = { ...wholeCollection(target), pageSize: PAGE_NAMES, pageToken: tokens.at(-1) };
    return { ...(await rest("namespaces/list", request)), page };
  };
  const pages = load(read, ({ namespaces, nextPageToken, page }, reload) => {
    if (!namespaces.length && !page)
      return empty("collections", "No namespaces", "A namespace exists while it has rows.");
    /** @type {(title: string, disabled: boolean, change: () => void) => Child} */
    const turn = (title, disabled, change) => {
      const onclick = () => {
        if (tokens.length !== page) return;
        change();
        reload();
      };
      return h("button", { type: "button", disabled, onclick }, title);
    };
    const turns = [
      turn("Previous", !page, () => tokens.pop()),
      turn("Next", !nextPageToken, () => tokens.push(nextPageToken)),
    ];
    return [
      table(/** @type {string[]} */ (namespaces), [
        ["Name", (name) => h("a", { class: "name", href: within(name) }, name)],
        ["Rows", (namespace) => later(countRows({ ...target, namespace }, "").then(number)), "number"],
      ]),
      h("footer", {}, muted(`Page ${page + 1}`), h("div", { class: "row" }, turns)),
    ];
  });
  const name = input({ type: "search", required: true });
  return [
    toolbar(() => go(within(name.value)), h("div", { class: "grow" }, labelled("Namespace", name)), submit("Open")),
    pages,
  ];
}

/** @param {Target} target */
export const namespacesTab = (target) => card("Choose a namespace", namespaceList(target));
