// One collection: its summary, its actions, and the tabs.

import { pause, rest, session } from "../lib/api.js";
import { ask, toast } from "../lib/dialogs.js";
import { fill, h } from "../lib/dom.js";
import { later, load } from "../lib/loading.js";
import { go, href, hrefOf, refresh, targetOf, wholeCollection } from "../lib/route.js";
import { button, card, empty, heading } from "../lib/widgets.js";
import { describe, liveRows, loadBadge } from "./fields.js";
import { importTab } from "./import.js";
import { indexesTab, loadCollection } from "./indexes.js";
import { mapTab } from "./map.js";
import { namespacesTab } from "./namespaces.js";
import { partitionsTab } from "./partitions.js";
import { recallTab } from "./recall.js";
import { rowsTab } from "./rows.js";
import { schemaTab } from "./schema.js";
import { searchTab } from "./search.js";

/** @typedef {(target: Target, about: Description, query: URLSearchParams) => Child} Tab */

/** @type {[name: string, title: string, show: Tab, needsLoad: boolean][]} */
const TABS = [
  ["rows", "Rows", rowsTab, true],
  ["search", "Search", searchTab, true],
  ["map", "Map", mapTab, true],
  ["recall", "Recall", recallTab, true],
  ["schema", "Schema", schemaTab, false],
  ["indexes", "Indexes", indexesTab, false],
  ["partitions", "Partitions", partitionsTab, false],
  ["namespaces", "Namespaces", namespacesTab, true],
  ["import", "Import", importTab, false],
];

/** @param {Target} target */
function drop(target) {
  const name = target.collectionName;
  ask({
    title: `Drop ${name}`,
    content: h("p", {}, "Its rows and indexes go with it. Within the recovery window, the timeline can bring it back."),
    action: "Drop",
    destroys: name,
    run: async () => {
      await rest("collections/drop", target);
      toast(`Dropped ${name}.`);
      go(href("collections", { db: target.dbName }));
    },
  });
}

/** @param {Target} target */
function release(target) {
  ask({
    title: `Release ${target.collectionName}`,
    content: h("p", {}, "Searches and queries fail until it is loaded again. Its rows stay."),
    action: "Release",
    run: () => rest("collections/release", target).then(refresh),
  });
}

/**
 * @param {Target} target
 * @param {Description} about
 * @param {() => void} reload
 */
function notLoaded(target, about, reload) {
  if (about.load !== "LoadStateLoading") {
    const start = button("Load", () => loadCollection(target, about), "primary");
    return card("", empty("collections", "Not loaded", "Rows can be read once the collection is loaded.", start));
  }
  const waiting = card("", empty("collections", "Loading", "The rows appear here when it is done."));
  pause(1000).then(() => waiting.isConnected && reload());
  return waiting;
}

/**
 * The links to the tabs, and the chosen one. Those that read rows ask for a namespace first.
 * @type {(target: Target, about: Description, query: URLSearchParams, reload: () => void) => Child}
 */
function tabbed(target, about, query, reload) {
  const tabs = TABS.filter(([name]) => name !== (about.enableNamespace ? "partitions" : "namespaces"));
  const [chosen, , showTab, needsLoad] = tabs.find(([name]) => name === query.get("tab")) ?? tabs[0];
  const links = tabs.map(([tab, title]) =>
    h("a", { href: hrefOf("collection", target, { tab }), "aria-current": tab === chosen && "page" }, title),
  );
  const content = () => {
    if (!needsLoad) return showTab(chosen === "import" ? target : wholeCollection(target), about, query);
    if (about.load !== "LoadStateLoaded") return notLoaded(wholeCollection(target), about, reload);
    return about.enableNamespace && !target.namespace ? namespacesTab(target) : showTab(target, about, query);
  };
  return [h("nav", { class: "tabs", "aria-label": "Views of the collection" }, links), content()];
}

/** @type {Page} */
export function collectionPage(query) {
  const target = targetOf(query);
  const title = [
    h("a", { href: href("collections", { db: target.dbName }), class: "crumb" }, target.dbName),
    h("span", { class: "crumb" }, " / "),
    target.collectionName,
  ];
  return load(
    () => describe(target),
    (about, reload) => [
      heading(
        title,
        summary(target, about),
        (session.is_admin || session.recovers.includes(target.dbName)) &&
          h("a", { class: "button", href: hrefOf("timeline", target) }, "Timeline"),
        about.load === "LoadStateLoaded" && button("Release", () => release(wholeCollection(target))),
        button(target.namespace ? "Drop the collection" : "Drop", () => drop(wholeCollection(target)), "danger"),
      ),
      tabbed(target, about, query, reload),
    ],
  );
}

/**
 * @param {Target} target
 * @param {Description} about
 */
function summary(target, about) {
  return [
    loadBadge(about),
    " Rows: ",
    rowsStat(target),
    target.namespace && ` · Namespace: ${target.namespace}`,
    about.description && [" · ", h("span", {}, about.description)],
  ];
}

/**
 * Counts again on the event `recount`.
 * @param {Target} target
 */
function rowsStat(target) {
  const onrecount = () => fill(element, later(liveRows(target)));
  const element = h("span", { id: "row-count", onrecount });
  onrecount();
  return element;
}
