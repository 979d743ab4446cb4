// Rows in pages, with a filter. Pages follow the primary key, so they go on for any number of rows.

import { rest } from "../lib/api.js";
import { ask, attempt, toast } from "../lib/dialogs.js";
import { fill, h } from "../lib/dom.js";
import { count } from "../lib/format.js";
import { load } from "../lib/loading.js";
import { hrefOf, refresh, remember } from "../lib/route.js";
import { button, card, code, empty, input, labelled, muted, pager, submit, table, toolbar } from "../lib/widgets.js";
import { download } from "./download.js";
import { byRows, countRows, isVector, keyOf, readableVectors, scalarOutputs } from "./fields.js";
import { insertRow, showRow } from "./row.js";
import { updateRows } from "./update.js";

const PAGE_ROWS = 20;
/** Further dynamic keys are only in the details of a row. */
const COLUMNS_MAX = 24;
const CELL_CHARS_MAX = 200;

/**
 * A value as text. REST wraps arrays in their protobuf messages.
 * @param {Json} value
 * @param {{type: string}} [field]
 * @returns {string}
 */
export function textOf(value, field) {
  if (field?.type === "Array" && value?.Data) return textOf(Object.values(value.Data)[0]?.data ?? []);
  return typeof value === "string" ? value : JSON.stringify(value ?? null);
}

/**
 * The columns for rows or hits: the key, the other scalar fields, then the dynamic keys.
 * @param {Target} target
 * @param {Schema} about
 * @param {Row[]} rows
 * @param {string[]} hidden keys that are not values of the row
 * @returns {import("../lib/widgets.js").Column<Row>[]}
 */
export function rowColumns(target, about, rows, hidden = []) {
  const key = keyOf(about).name;
  const scalars = about.fields.filter((field) => !isVector(field)).map((field) => field.name);
  const names = [...new Set([key, ...scalars, ...rows.flatMap(Object.keys)])].filter((name) => !hidden.includes(name));
  return names.slice(0, COLUMNS_MAX).map((name) => {
    const field = about.fields.find((it) => it.name === name);
    const cell = (/** @type {Row} */ row) => {
      const value = Object.hasOwn(row, name) ? row[name] : undefined;
      if (name === key) return button(String(value), () => showRow(target, about, value), "link", `Row ${value}`);
      if (value === undefined || value === null) return muted(value === null ? "null" : "");
      return textOf(value, field).slice(0, CELL_CHARS_MAX);
    };
    return [name, cell, "value"];
  });
}

/**
 * A column with a link to the search for the neighbours of each row.
 * @param {Target} target
 * @param {Description} about
 * @returns {import("../lib/widgets.js").Column<Row> | false}
 */
export function similarColumn(target, about) {
  if (!readableVectors(about).length) return false;
  const link = (/** @type {string} */ row) =>
    h(
      "a",
      { href: hrefOf("collection", target, { tab: "search", row }), "aria-label": `Similar to ${row}` },
      "Similar",
    );
  return ["", (row) => link(row[keyOf(about).name]), "actions"];
}

/**
 * @param {Schema} about
 * @param {string} value
 */
export function filterInput(about, value) {
  const key = keyOf(about);
  const placeholder = key.type === "Int64" ? `${key.name} >= 100 and ${key.name} < 200` : `${key.name} like "a%"`;
  return input({ type: "search", class: "mono", placeholder, value });
}

/**
 * @param {Target} target
 * @param {Schema} about
 * @param {string} filter
 * @param {string} [after] the last key of the page before
 * @returns {Promise<Row[]>}
 */
function fetchPage(target, about, filter, after) {
  const key = keyOf(about);
  const isText = key.type === "VarChar";
  const bound = after === undefined ? "" : `${key.name} > ${isText ? "{after}" : after}`;
  return rest("entities/query", {
    ...target,
    // The bound comes first, because `random_sample` must be the last condition.
    filter: filter && bound ? `${bound} and (${byRows(filter)})` : byRows(filter) || bound,
    exprParams: bound && isText ? { after } : undefined,
    outputFields: scalarOutputs(about),
    limit: PAGE_ROWS + 1,
    consistencyLevel: "Strong",
  });
}

/**
 * @param {Target} target
 * @param {Schema} about
 * @param {string} filter
 * @param {import("../lib/widgets.js").Column<Row> | false} lastColumn
 * @param {Child} whenEmpty
 */
export function rowPages(target, about, filter, lastColumn, whenEmpty) {
  /** @type {string[]} The last key of each page before this one. */
  const lastKeys = [];
  let total = 0;
  return load(
    async () => {
      if (!lastKeys.length) total = await countRows(target, filter);
      return { rows: await fetchPage(target, about, filter, lastKeys.at(-1)), page: lastKeys.length };
    },
    ({ rows, page }, reload) => {
      if (!rows.length && !page) return filter ? empty("search", "No row matches", "Change the filter.") : whenEmpty;
      const shown = rows.slice(0, PAGE_ROWS);
      const turn = (/** @type {number} */ step) => {
        if (lastKeys.length !== page) return;
        if (step > 0) lastKeys.push(shown[PAGE_ROWS - 1][keyOf(about).name]);
        else lastKeys.pop();
        reload();
      };
      return [
        table(shown, [...rowColumns(target, about, shown), lastColumn]),
        pager(page * PAGE_ROWS, shown.length, total, turn, rows.length > PAGE_ROWS),
      ];
    },
  );
}

/**
 * @param {Target} target
 * @param {string} filter
 */
async function deleteRows(target, filter) {
  if (!filter) throw new Error("Enter a filter for the rows to delete.");
  const matching = await countRows(target, filter);
  ask({
    title: `Delete ${count(matching, "row")}`,
    content: h("p", {}, "This deletes all rows that match ", code(filter), "."),
    action: "Delete",
    destroys: target.collectionName,
    run: async () => {
      const { deleteCount } = await rest("entities/delete", { ...target, filter });
      toast(
        `Deleted ${count(deleteCount, "row")}. Within the recovery window, the database's administrator can bring them back on the timeline.`,
      );
      remember({ filter: "" });
      refresh();
    },
  });
}

/** @type {import("./collection.js").Tab} */
export function rowsTab(target, about, query) {
  const filter = filterInput(about, query.get("filter") ?? "");
  const pages = h("div");
  const importLink = h(
    "a",
    { class: "button", href: hrefOf("collection", target, { tab: "import" }) },
    "Import a file",
  );
  const whenEmpty = empty("collections", "No rows yet", "Insert some from a client, or import them.", importLink);
  const show = () => fill(pages, rowPages(target, about, filter.value.trim(), similarColumn(target, about), whenEmpty));
  const apply = () => {
    remember({ filter: filter.value });
    show();
  };
  show();
  const insert = button("Insert a row", () => insertRow(target, about));
  const save = button("Download", () => attempt(() => download(target, about, byRows(filter.value.trim()))));
  const update = button("Update rows", () => attempt(() => updateRows(target, about, filter.value.trim())));
  const remove = button("Delete rows", () => attempt(() => deleteRows(target, filter.value.trim())), "danger");
  const actions = [submit("Apply"), insert, save, update, remove];
  return card("", [toolbar(apply, h("div", { class: "grow" }, labelled("Filter", filter)), ...actions), pages]);
}
