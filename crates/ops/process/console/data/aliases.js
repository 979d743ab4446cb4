// The other names of a collection.

import { rest } from "../lib/api.js";
import { ask, attempt, toast } from "../lib/dialogs.js";
import { h } from "../lib/dom.js";
import { refresh } from "../lib/route.js";
import { button, card, input, labelled, select, table } from "../lib/widgets.js";

/** @param {Target} target */
function create(target) {
  const name = input({ required: true });
  ask({
    title: `New alias of ${target.collectionName}`,
    content: labelled("Name", name, "Letters, digits and underscores."),
    action: "Create",
    run: () => rest("aliases/create", { ...target, aliasName: name.value }).then(refresh),
  });
}

/** @type {(target: Target, aliasName: string) => Promise<void>} */
async function move({ dbName, collectionName }, aliasName) {
  /** @type {string[]} */
  const names = await rest("collections/list", { dbName });
  const other = select(names.filter((name) => name !== collectionName).sort());
  if (!other.length) throw new Error(`${dbName} has no other collection to move ${aliasName} to.`);
  ask({
    title: `Move the alias ${aliasName}`,
    content: labelled("To the collection", other, "Clients that use the alias reach that one from their next call on."),
    action: "Move",
    run: async () => {
      await rest("aliases/alter", { dbName, collectionName: other.value, aliasName });
      toast(`${aliasName} leads to ${other.value}.`);
      refresh();
    },
  });
}

/** @type {(target: Target, aliasName: string) => void} */
function drop({ dbName }, aliasName) {
  ask({
    title: `Drop the alias ${aliasName}`,
    content: h("p", {}, "Clients that use it fail. The collection stays."),
    action: "Drop",
    destroys: aliasName,
    run: () => rest("aliases/drop", { dbName, aliasName }).then(refresh),
  });
}

/** @type {(target: Target, about: Description) => Child} */
export function aliasesCard(target, { aliases }) {
  const actions = (/** @type {string} */ name) => [
    button("Move", () => attempt(() => move(target, name)), "quiet", `Move ${name}`),
    button("Drop", () => drop(target, name), "quiet danger", `Drop ${name}`),
  ];
  const list = table(aliases, [
    ["Name", (name) => h("span", { class: "name" }, name)],
    ["", actions, "actions"],
  ]);
  const none = h(
    "p",
    { class: "padded muted" },
    "An alias is a second name, which you can move to another collection without changing your clients.",
  );
  return card(
    "Aliases",
    aliases.length ? list : none,
    button("New alias", () => create(target)),
  );
}
