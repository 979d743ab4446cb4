// Changes one field of all rows that match a filter.

import { rest } from "../lib/api.js";
import { ask, toast } from "../lib/dialogs.js";
import { h } from "../lib/dom.js";
import { count } from "../lib/format.js";
import { checked, members, objectOf } from "../lib/json.js";
import { refresh } from "../lib/route.js";
import { code, input, labelled, muted, select } from "../lib/widgets.js";
import { countRows, isVector } from "./fields.js";
import { TEXT_TYPES } from "./row.js";

/** @type {Record<string, string>} The key of each change in a request. */
const CHANGES = {
  "Set to": "set",
  "Add the number": "increment",
  "Append the elements": "append",
  "Remove the elements": "remove",
  Clear: "unset",
};

/**
 * @param {Target} target
 * @param {Schema} about
 * @param {string} filter
 */
export async function updateRows(target, about, filter) {
  if (!filter) throw new Error("Enter a filter for the rows to update.");
  const matching = await countRows(target, filter);
  const fields = about.fields.filter((it) => !it.primaryKey && !it.isFunctionOutput && !isVector(it));
  const name = about.enableDynamicField ? input() : select(fields.map((it) => it.name));
  const change = select(Object.keys(CHANGES));
  const value = input({ class: "mono", placeholder: '9.5, true or ["a", "b"]' });
  ask({
    title: `Update ${count(matching, "row")}`,
    content: [
      h("p", {}, "This changes all rows that match ", code(filter), "."),
      h("div", { class: "fields" }, labelled("Field", name), labelled("Change", change), labelled("Value", value)),
      muted("A text field takes the value as it is. Any other takes JSON."),
    ],
    action: "Update",
    run: async () => {
      const key = CHANGES[change.value];
      const isText = key === "set" && fields.some((it) => it.name === name.value && TEXT_TYPES.includes(it.type));
      const json = () => (isText ? JSON.stringify(value.value) : checked("Value", value.value));
      const operand = key === "unset" ? JSON.stringify([name.value]) : objectOf(new Map([[name.value, json()]]));
      const request = members(JSON.stringify({ ...target, filter })).set(key, operand);
      const { updateCount } = await rest("entities/update", objectOf(request));
      toast(`Updated ${count(updateCount, "row")}.`);
      refresh();
    },
  });
}
