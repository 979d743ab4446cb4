// The recovery window of a collection: choose a moment, look at the rows of then, and restore them.

import { databasePicker } from "../data/collections.js";
import { countRows, describe } from "../data/fields.js";
import { namespaceList } from "../data/namespaces.js";
import { filterInput, rowPages } from "../data/rows.js";
import { now, rest, runTask, session } from "../lib/api.js";
import { attempt } from "../lib/dialogs.js";
import { fill, h } from "../lib/dom.js";
import { count, duration, exactTime, localIso, msOf, timestampOf } from "../lib/format.js";
import { later, load, messageOf } from "../lib/loading.js";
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
  select,
  submit,
  toolbar,
} from "../lib/widgets.js";
import { axis } from "./axis.js";
import { knownLocations, listBackups } from "./backups.js";
import { droppedCard } from "./dropped.js";
import {
  restoreCopy,
  restoreDropped,
  restoreInPlace,
  restoreNamespace,
  restoreRows,
  undoDelete,
  undoRestore,
} from "./restore.js";

/** @typedef {import("./axis.js").Mark & {deleteId?: string}} Mark */

/** @type {Record<string, number>} How far back deletes are looked for. The server reads all writes of that time. */
const DELETES_OF = { "the last hour": 3600e3, "the last day": 86400e3, "the whole window": Infinity };
/** @type {Record<string, number>} */
const ZOOMS = { "Whole window": Infinity, "1 day": 86400e3, "1 hour": 3600e3, "5 minutes": 300e3, "30 seconds": 30e3 };
const SUGGESTIONS_MAX = 50;
const SETTLE_MS = 300;

/**
 * @param {Target} target
 * @param {number} deletesOf
 */
async function readWindow({ dbName: database, collectionName: collection }, deletesOf) {
  const deletes_since = timestampOf(Math.max(0, now() - deletesOf));
  const { history, damage, notes } = await runTask({ history: { database, collection, deletes_since } });
  notes.unshift(...damage);
  const [from, end] = [msOf(history.from), msOf(history.to)];
  // A moment includes its whole millisecond, and the last one is not over.
  const to = Math.max(from, end - 1);
  /** @type {Mark[]} */
  const marks = history.events.map(({ timestamp, what, delete_id }) => {
    const ms = msOf(timestamp);
    return {
      ms,
      moment: Math.max(from, ms - 1),
      what,
      deleteId: delete_id,
      kind: /deleted|dropped|truncated/.test(what) ? "loss" : "change",
    };
  });
  const addBackups = async (/** @type {string} */ location) => {
    for (const { name, timestamp, collections } of await listBackups(location)) {
      const ms = msOf(timestamp);
      const hasIt = collections.some((it) => it.database === database && it.name === collection);
      if (hasIt && ms >= from && ms <= to) marks.push({ ms, moment: ms, what: `backup ${name}`, kind: "backup" });
    }
  };
  const missing = (/** @type {unknown} */ error) => notes.push(`Some backups are not shown: ${messageOf(error)}`);
  const locations = session.is_admin ? await knownLocations() : [];
  await Promise.all(locations.map((location) => addBackups(location).catch(missing)));
  marks.sort((a, b) => b.ms - a.ms);
  const isDropped = history.events.at(-1)?.what === "dropped";
  // The page has its own control for what that note recommends.
  return { from, to, marks, isDropped, notes: notes.filter((note) => !note.includes("--deletes-since")) };
}

/**
 * The rows of a moment, and the ways to restore them.
 * @param {Target} target
 * @param {number} ms
 * @param {boolean} isDropped
 */
function rowsAt(target, ms, isDropped) {
  const then = { ...target, collectionName: `${target.collectionName}@${new Date(ms).toISOString()}` };
  const show = (/** @type {Schema} */ about) => {
    const ofCollection = [
      button("Restore as a copy", () => restoreCopy(target, ms)),
      !isDropped && button("Restore in place", () => restoreInPlace(target, ms), "danger"),
    ];
    if (about.enableNamespace && !target.namespace)
      return [h("div", { class: "toolbar" }, ofCollection), namespaceList(then)];
    fill(comparison, counted(then), " then", !isDropped && [", ", counted(target), " now"]);
    const filter = filterInput(about, "");
    const pages = h("div");
    const whenEmpty = empty("history", "No rows at this moment", "Choose a later one.");
    const apply = () => fill(pages, rowPages(then, about, filter.value.trim(), false, whenEmpty));
    apply();
    const actions = [
      !isDropped &&
        button("Restore rows", () => attempt(() => restoreRows(target, about, ms, filter.value.trim())), "primary"),
      target.namespace
        ? !isDropped && button("Restore the namespace", () => attempt(() => restoreNamespace(target, ms)), "danger")
        : ofCollection,
    ];
    const form = toolbar(
      apply,
      h("div", { class: "grow" }, labelled("Filter", filter)),
      h("button", { type: "submit" }, "Apply"),
      actions,
    );
    return [form, pages];
  };
  const counted = (/** @type {Target} */ it) => later(countRows(it, "").then((rows) => count(rows, "row")));
  const comparison = muted();
  return card(
    `Rows ${target.namespace ? `of ${target.namespace} ` : ""}at ${exactTime(ms)}`,
    load(() => describe(then), show),
    comparison,
  );
}

/**
 * @param {Target} target
 * @param {Awaited<ReturnType<typeof readWindow>>} window
 * @param {number} wanted the moment in the address, or 0
 */
function timeline(target, { from, to, marks, isDropped, notes }, wanted) {
  const advice = "Drag the handle, or choose an event, to see the rows of then. Looking changes nothing.";
  const rows = h("div", {}, card("", empty("history", "Choose a moment", advice)));
  let [chosen, settling] = [to, 0];
  const move = (/** @type {number} */ ms) => {
    chosen = Math.max(from, Math.min(to, ms));
    line.setMoment(chosen);
    exact.value = localIso(chosen);
  };
  const choose = (/** @type {number} */ ms) => {
    move(ms);
    remember({ at: String(chosen) });
    // The server may make a branch for each moment, so those that the handle only passes are not read.
    clearTimeout(settling);
    fill(rows, card("", h("div", { class: "skeleton" }, h("i"), h("i"), h("i"))));
    settling = setTimeout(() => rows.isConnected && fill(rows, rowsAt(target, chosen, isDropped)), SETTLE_MS);
  };
  const zoomIn = () => {
    const span = Math.min(to - from, ZOOMS[zoom.value]);
    const start = Math.max(from, Math.min(to - span, chosen - span / 2));
    line.setSpan(start, start + span);
    line.setMoment(chosen);
  };
  const jump = (/** @type {number} */ ms) => {
    choose(ms);
    zoomIn();
  };
  const line = axis(marks, move, choose);
  const exact = input({ type: "datetime-local", step: "0.001", required: true });
  const zooms = Object.keys(ZOOMS).filter((name, at) => at === 0 || ZOOMS[name] < to - from);
  const zoom = select(zooms, null, { onchange: zoomIn });
  if (wanted) choose(wanted);
  else move(to);
  zoomIn();
  /** @param {Mark} mark */
  const event = ({ ms, moment, what, kind, deleteId }) => {
    const label = moment < ms ? "Just before" : "Go there";
    const goThere = button(label, () => jump(moment), "quiet", `${label}: ${what}`);
    const undone = kind === "loss" ? "delete" : "update";
    const undo = deleteId
      ? button("Undo", () => attempt(() => undoDelete(target, deleteId)), "quiet", `Undo this ${undone}: ${what}`)
      : null;
    return h("li", {}, h("i", { class: kind }), h("div", {}, what, h("time", {}, exactTime(ms))), undo, goThere);
  };
  const controls = toolbar(
    () => jump(new Date(exact.value).getTime()),
    labelled("Moment, in local time", exact),
    h("button", { type: "submit" }, "Look"),
    h("div", { class: "last" }, labelled("Zoom", zoom)),
  );
  const events = marks.length
    ? h("ul", { class: "events" }, marks.map(event))
    : h("p", { class: "padded muted" }, "No change, backup or delete was found.");
  const count = (/** @type {string} */ what) => marks.filter((mark) => mark.what === what).length;
  const wasRestored = count("restored in place") + count("replaced") > count("brought back");
  return [
    isDropped &&
      notice(
        [`${target.collectionName} was dropped. `, button("Bring it back", () => restoreDropped(target), "primary")],
        "warn",
      ),
    notes.map((note) => notice(note)),
    h(
      "div",
      { class: "window" },
      card(
        "Recovery window",
        [line.element, controls],
        muted(`${duration(to - from)}, from ${exactTime(from).slice(0, 19)}`),
        wasRestored && button("Undo the restore", () => undoRestore(target)),
      ),
      card("Events", events),
    ),
    rows,
  ];
}

/** @type {Page} */
export function timelinePage(query) {
  const target = targetOf(query);
  const name = input({
    type: "search",
    list: "names",
    required: true,
    value: target.collectionName,
    placeholder: "Its name, even if it was dropped",
  });
  const suggestions = h("datalist", { id: "names" });
  /** @type {Promise<string[]>} Without the list, a name can still be typed. */
  const names = rest("collections/list", { dbName: target.dbName }).catch(() => []);
  const suggest = async () => {
    const matching = (await names).filter((it) => it.includes(name.value)).slice(0, SUGGESTIONS_MAX);
    fill(
      suggestions,
      matching.map((value) => h("option", { value })),
    );
  };
  name.addEventListener("input", suggest);
  suggest();
  const deletes = select(Object.keys(DELETES_OF), query.get("deletes"));
  const open = () => {
    const namespace = name.value === target.collectionName ? target.namespace : undefined;
    go(hrefOf("timeline", { ...target, collectionName: name.value, namespace }, { deletes: deletes.value }));
  };
  const picker = toolbar(
    open,
    databasePicker(target.dbName, (db) => go(href("timeline", { db }))),
    h("div", { class: "grow" }, labelled("Collection", name), suggestions),
    labelled("Find deletes of", deletes),
    submit("Show"),
  );
  const shortcuts = (/** @type {string[]} */ all) =>
    all
      .slice(0, 6)
      .map((collectionName) =>
        h("a", { class: "button", href: hrefOf("timeline", { ...target, collectionName }) }, collectionName),
      );
  const content = target.collectionName
    ? load(
        () => readWindow(target, DELETES_OF[deletes.value]),
        (window) => timeline(target, window, Math.round(Number(query.get("at")))),
      )
    : load(
        () => names,
        (all) =>
          card(
            "",
            empty(
              "history",
              "Choose a collection",
              "Its deletes, changes and backups appear on a timeline.",
              shortcuts(all),
            ),
          ),
      );
  return [
    heading("Timeline", "Point-in-time recovery restores any moment of the window. It needs no backup."),
    card("", picker),
    content,
    !target.collectionName && droppedCard(target.dbName),
  ];
}
