// One row: shows its values, edits them, or inserts a new row. Only the values that were changed are sent.

import { rest, restAnswer } from "../lib/api.js";
import { ask, inform, toast } from "../lib/dialogs.js";
import { h } from "../lib/dom.js";
import { checked, indent, items, members, objectOf } from "../lib/json.js";
import { load, reloadContent } from "../lib/loading.js";
import { button, checkbox, empty, input, labelled, muted, textarea } from "../lib/widgets.js";
import { isVector, keyOf, recount } from "./fields.js";

/** @typedef {{name: string, json: string, field?: Schema["fields"][0]}} Value `json` is as REST has sent it. */

export const TEXT_TYPES = ["VarChar", "Text", "Timestamptz", "Geometry"];
/** A longer value may scroll, so the keyboard must reach it. */
const SHORT_CHARS = 200;

/** @param {Value} value */
const isText = ({ field, json }) => (field ? TEXT_TYPES.includes(field.type) : json.startsWith('"'));

/**
 * A value as people write it. REST puts large integers and JSON in strings, and arrays in three objects.
 * @param {Value} value
 * @returns {string}
 */
function written(value) {
  const { field, json } = value;
  if (json === "null") return "";
  if (isText(value) || field?.type === "Int64") return JSON.parse(json);
  if (field?.type === "JSON") return indent(JSON.parse(json));
  return indent(field?.type === "Array" ? json.slice(json.indexOf("["), json.lastIndexOf("]") + 1) : json);
}

/**
 * The controls for a value. `change` gives its new JSON, if it has changed.
 * @param {Value} value
 */
function editor(value) {
  const { name, field, json } = value;
  // A text area would turn each carriage return into a line feed.
  const isQuoted = isText(value) && written(value).includes("\r");
  const isNull = input({ type: "checkbox", checked: json === "null", "aria-label": `${name} is null` });
  const oninput = () => {
    isNull.checked = false;
  };
  const text = textarea(isQuoted ? json : written(value), { oninput });
  const before = text.value;
  const change = () => {
    if (isNull.checked) return json === "null" ? undefined : "null";
    if (text.value === before && json !== "null") return undefined;
    if (isText(value) && !isQuoted) return JSON.stringify(text.value);
    return field?.type === "JSON" ? JSON.stringify(checked(name, text.value)) : checked(name, text.value);
  };
  const type = isQuoted ? "text in JSON's quotes" : (field?.type ?? (isText(value) ? "text" : "JSON"));
  const traits = h("div", { class: "row" }, muted(type), field?.nullable !== false && checkbox("null", isNull));
  return { name, change, element: h("div", { class: "editor" }, labelled(name, text), traits) };
}

/**
 * @param {Target} target
 * @param {Schema} about
 * @param {string} key
 * @param {Value[]} values
 */
function editRow(target, about, key, values) {
  const editors = values.filter(({ field }) => !field?.primaryKey && !field?.isFunctionOutput).map(editor);
  const [newKey, newValue] = [input(), input({ class: "mono", placeholder: '7, true or "text"' })];
  ask({
    title: `Edit row ${key}`,
    content: [
      editors.map((it) => it.element),
      about.enableDynamicField &&
        h("div", { class: "fields" }, labelled("New key", newKey), labelled("Its value", newValue)),
      about.properties?.some((it) => it.key === "collection.ttl.seconds" && Number(it.value) > 0) &&
        muted("Saving starts the row's time to live again."),
    ],
    action: "Save",
    run: async () => {
      const changes = new Map([[keyOf(about).name, JSON.stringify(key)]]);
      for (const { name, change } of editors) {
        const json = change();
        if (json !== undefined) changes.set(name, json);
      }
      if (newKey.value || newValue.value) {
        if (!newKey.value || values.some(({ name }) => name === newKey.value))
          throw new Error("New key: enter a name that the row does not have yet.");
        changes.set(newKey.value, checked("Its value", newValue.value));
      }
      if (changes.size === 1) return toast("Nothing was changed.", "plain");
      const request = members(JSON.stringify({ ...target, partialUpdate: true, updateOnly: true }));
      const { upsertIds } = await rest("entities/upsert", objectOf(request.set("data", `[${objectOf(changes)}]`)));
      // During an upgrade, the primary site may not know `updateOnly`.
      if (upsertIds[0] === key) toast(`Saved row ${key}.`);
      else toast(`Saved row ${key}, but the server gave it the new key ${upsertIds[0]}.`, "bad");
      reloadContent();
    },
  });
}

/**
 * Asks for the values of a new row. A value that is left alone gets its default.
 * @param {Target} target
 * @param {Description} about
 */
export function insertRow(target, about) {
  const given = about.fields.filter((it) => !it.isFunctionOutput && !it.autoId);
  const editors = given.map((field) => editor({ name: field.name, json: "null", field }));
  const more = textarea("{}", {});
  ask({
    title: "Insert a row",
    content: [
      editors.map((it) => it.element),
      labelled("Further values, as a JSON object", more),
      given.some((it) => it.primaryKey) && muted("A row that has the same key is replaced."),
    ],
    action: "Insert",
    run: async () => {
      if (!more.value.trimStart().startsWith("{")) throw new Error('Further values: write them as {"name": 7}.');
      const row = members(checked("Further values", more.value));
      for (const { name, change } of editors) {
        const json = change();
        if (json !== undefined) row.set(name, json);
      }
      const request = members(JSON.stringify(target)).set("data", `[${objectOf(row)}]`);
      const { insertIds } = await rest("entities/insert", objectOf(request));
      toast(`Inserted row ${insertIds[0]}.`);
      recount();
      reloadContent();
    },
  });
}

/**
 * Shows a whole row, with its vectors.
 * @param {Target} target
 * @param {Schema} about
 * @param {string} key
 */
export function showRow(target, about, key) {
  const show = (/** @type {Row} */ { text }) => {
    const [row] = items(members(text).get("data") ?? "[]");
    if (!row) return empty("search", "This row is gone", "It was deleted since the page was loaded.");
    const values = [...members(row)].map(([name, json]) => ({
      name,
      json,
      field: about.fields.find((it) => it.name === name),
    }));
    // Long vectors would push the other values out of sight.
    const rank = (/** @type {Value} */ { field }) => (field && isVector(field) ? 1 : 0);
    values.sort((a, b) => rank(a) - rank(b));
    const edit = () => {
      dialog.close();
      editRow(target, about, key, values);
    };
    const isPast = target.collectionName.includes("@");
    if (!isPast) dialog.querySelector("footer")?.append(button("Edit", edit, "primary"));
    const entry = (/** @type {Value} */ value) => [
      h("dt", {}, value.name),
      h(
        "dd",
        { tabindex: value.json.length > SHORT_CHARS && 0 },
        value.json === "null" ? muted("null") : written(value),
      ),
    ];
    return h("dl", { class: "values" }, values.map(entry));
  };
  const read = () => restAnswer("entities/get", { ...target, id: [key], consistencyLevel: "Strong" });
  const dialog = inform(`Row ${key}`, load(read, show));
}
