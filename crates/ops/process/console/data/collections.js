// The databases, and the collections of one of them.

import { admin, rest, session } from "../lib/api.js";
import { ask, toast } from "../lib/dialogs.js";
import { fill, h } from "../lib/dom.js";
import { number } from "../lib/format.js";
import { later, load } from "../lib/loading.js";
import { go, href, hrefOf, remember, targetOf } from "../lib/route.js";
import {
  button,
  card,
  empty,
  heading,
  input,
  labelled,
  muted,
  notice,
  pagedTable,
  select,
  time,
  toolbar,
} from "../lib/widgets.js";
import { createCollection } from "./create.js";
import { allFields, describe, isVector, liveRows, loadBadge, storedSize, typeName } from "./fields.js";
import { createSample } from "./sample.js";

/**
 * A list of the databases. For a user who may not list them, a text field.
 * @param {string} chosen
 * @param {(name: string) => void} onChoice
 */
export function databasePicker(chosen, onChoice) {
  const field = h("div", {}, labelled("Database", select([chosen])));
  rest("databases/list")
    .then(
      (names) => select([...new Set([...names, chosen])].sort(), chosen),
      () => input({ value: chosen }),
    )
    .then((control) => {
      control.addEventListener("change", () => onChoice(control.value));
      fill(field, labelled("Database", control));
    });
  return field;
}

function createDatabase() {
  const name = input({ required: true });
  ask({
    title: "New database",
    content: labelled("Name", name, "Letters, digits and underscores."),
    action: "Create",
    run: async () => {
      await rest("databases/create", { dbName: name.value });
      go(href("collections", { db: name.value }));
    },
  });
}

/** @param {string} dbName */
function dropDatabase(dbName) {
  ask({
    title: `Drop the database ${dbName}`,
    content: h("p", {}, "It has no collections that you can see."),
    action: "Drop",
    destroys: dbName,
    run: async () => {
      await rest("databases/drop", { dbName });
      toast(`Dropped the database ${dbName}.`);
      go(href("collections"));
    },
  });
}

/** @typedef {{target: Target, about?: Promise<Description>}} Listed */

/**
 * Only the rows on the page ask for their details.
 * @param {Listed[]} listed
 */
function collectionTable(listed) {
  /** @type {(item: Listed, show: (about: Description) => Child) => Child} */
  const detail = (item, show) => {
    item.about ??= describe(item.target);
    return later(item.about.then(show));
  };
  return pagedTable(listed, [
    ["Name", ({ target }) => h("a", { href: hrefOf("collection", target), class: "name" }, target.collectionName)],
    ["State", (item) => detail(item, loadBadge)],
    ["Rows", ({ target }) => later(liveRows(target)), "number"],
    session.is_admin && ["Stored", ({ target }) => later(storedSize(target)), "number wide"],
    ["Vectors", (item) => detail(item, (about) => allFields(about).filter(isVector).map(typeName).join(", ")), "wide"],
    ["Created", (item) => detail(item, (about) => muted(time(about.createdTime))), "wide"],
  ]);
}

/** @param {string} dbName */
function lockNotice(dbName) {
  const element = h("div");
  const show = (/** @type {{databases: Row[]}} */ { databases }) => {
    const locked = databases.find((it) => it.name === dbName && it.state === "locked");
    fill(
      element,
      locked &&
        notice(
          `${dbName} is locked: its rows can't be read or written until its key is available. ${locked.problem}`,
          "warn",
        ),
    );
  };
  // Without this answer, each read of a locked database still says why it fails.
  admin("keys/status").then(show, () => {});
  return element;
}

/** @type {Page} */
export function collectionsPage(query) {
  const { dbName } = targetOf(query);
  const actions = [
    button("New database", createDatabase),
    button("New collection", () => createCollection(dbName)),
    h("a", { class: "button primary", href: href("import", { db: dbName }) }, "Import a file"),
  ];
  const list = h("div");
  /** @type {Listed[]} */
  let all = [];
  const showList = () => {
    const wanted = search.value.trim().toLowerCase();
    const found = all.filter(({ target }) => target.collectionName.toLowerCase().includes(wanted));
    fill(list, found.length ? collectionTable(found) : empty("search", "No name matches", "Try a shorter part of it."));
  };
  let typing = 0;
  const oninput = () => {
    clearTimeout(typing);
    remember({ find: search.value });
    typing = setTimeout(showList, 150);
  };
  const search = input({ type: "search", placeholder: "Part of a name", value: query.get("find") ?? "", oninput });
  const loaded = load(
    () => rest("collections/list", { dbName }),
    (names) => {
      all = names.map((/** @type {string} */ collectionName) => ({ target: { dbName, collectionName } }));
      const { compare } = new Intl.Collator("en", { numeric: true });
      all.sort((a, b) => compare(a.target.collectionName, b.target.collectionName));
      showList();
      if (all.length > 20) search.placeholder = `Part of a name, among ${number(all.length)}`;
      if (all.length) return list;
      return empty(
        "collections",
        `No collections in ${dbName}`,
        "Import a Parquet, CSV or JSON file, look around with a sample, or try the API step by step.",
        button("Create a sample", () => createSample(dbName)),
        h("a", { class: "button", href: href("requests", { db: dbName }) }, "Open the tutorial"),
        dbName !== "default" && button("Drop this database", () => dropDatabase(dbName), "danger"),
      );
    },
  );
  const picker = databasePicker(dbName, (db) => go(href("collections", { db })));
  return [
    heading("Collections", "Browse, search and map your rows.", actions),
    session.is_admin && lockNotice(dbName),
    card("", [toolbar(showList, picker, h("div", { class: "grow" }, labelled("Find a collection", search))), loaded]),
    (session.is_admin || session.recovers.includes(dbName)) &&
      h(
        "p",
        { class: "muted" },
        "Missing one? The timeline lists the ",
        h("a", { href: href("timeline", { db: dbName }) }, "dropped collections"),
        ".",
      ),
  ];
}
