// The backups in a location: create, verify, restore and delete.

import { admin, now, runTask } from "../lib/api.js";
import { ask, inform, toast } from "../lib/dialogs.js";
import { h } from "../lib/dom.js";
import { bytes, msOf, number } from "../lib/format.js";
import { load } from "../lib/loading.js";
import { go, href, refresh } from "../lib/route.js";
import {
  button,
  card,
  checkbox,
  heading,
  input,
  labelled,
  notice,
  pagedTable,
  select,
  time,
  toolbar,
} from "../lib/widgets.js";
import { restore } from "./restore.js";
import { LOCATION_HINT, schedulesCard } from "./schedules.js";

/** @type {(location: string) => Promise<Backup[]>} */
export const listBackups = async (location) => (await runTask({ list: { location } })).backups;

/**
 * The server's own store, which has the empty name, and the other locations that it knows.
 * @returns {Promise<string[]>}
 */
export const knownLocations = async () => ["", ...(await admin("backups/locations")).locations];

/** @param {string} shown the location that the page shows */
function create(shown) {
  const name = input({ required: true, value: `manual-${new Date(now()).toISOString().replace(/[-:]|\.\d+/g, "")}` });
  const location = input({ value: shown, class: "mono" });
  ask({
    title: "Back up everything",
    content: [labelled("Name", name), labelled("Location", location, LOCATION_HINT)],
    action: "Back up",
    run: async (onProgress) => {
      const backup = { name: name.value, location: location.value };
      const { damage, notes } = await runTask({ create: { backup, with_users: true } }, onProgress);
      if (damage.length)
        inform(
          `${backup.name} is incomplete`,
          damage.map((it) => notice(it, "bad")),
        );
      else toast([`Created the backup ${backup.name}.`, ...notes].join(" "));
      go(href("backups", { location: backup.location }));
    },
  });
}

/** @typedef {{name: string, location: string}} BackupName */

/** @param {BackupName} backup */
function verify(backup) {
  const trial = input({ type: "checkbox" });
  ask({
    title: `Verify ${backup.name}`,
    content: [h("p", {}, "Every object is read back and checked."), checkbox("Also do a test restore", trial)],
    action: "Verify",
    run: async (onProgress) => {
      const { damage, notes } = await runTask({ [trial.checked ? "verify_by_restore" : "verify"]: backup }, onProgress);
      if (damage.length)
        inform(
          `${backup.name} is damaged`,
          damage.map((it) => notice(it, "bad")),
        );
      else toast([`${backup.name} is intact.`, ...notes].join(" "));
    },
  });
}

/**
 * @param {BackupName} backup
 * @param {Backup["collections"]} collections
 */
function restoreFrom(backup, collections) {
  const suggest = () => {
    name.value = `${collections[source.selectedIndex].name}_restored`;
  };
  const source = select(
    collections.map((it) => `${it.database}.${it.name}`),
    null,
    { onchange: suggest },
  );
  const name = input({ required: true });
  suggest();
  ask({
    title: `Restore from ${backup.name}`,
    content: [
      labelled("Collection", source),
      labelled("Name of the copy", name, "To restore in place, or everything, use holdfast restore."),
    ],
    action: "Restore",
    run: (onProgress) => {
      const { database, name: collection } = collections[source.selectedIndex];
      return restore(
        { restore: { backup, scope: { database, collection }, to_database: database, to_collection: name.value } },
        onProgress,
      );
    },
  });
}

/** @param {BackupName} backup */
function remove(backup) {
  ask({
    title: `Delete ${backup.name}`,
    content: h("p", {}, "This can't be undone. Other backups stay complete."),
    action: "Delete",
    destroys: backup.name,
    run: async (onProgress) => {
      const { damage, notes } = await runTask({ delete: backup }, onProgress);
      toast([`Deleted ${backup.name}.`, ...damage, ...notes].join(" "));
      refresh();
    },
  });
}

/**
 * @param {string} location
 * @param {Backup[]} backups
 */
function backupTable(location, backups) {
  if (!backups.length) return h("p", { class: "padded muted" }, "No backups here.");
  /** @type {(backup: Backup) => Child} */
  const actions = ({ name, collections }) => [
    button("Verify", () => verify({ name, location }), "quiet", `Verify ${name}`),
    collections.length > 0 &&
      button("Restore", () => restoreFrom({ name, location }, collections), "quiet", `Restore ${name}`),
    button("Delete", () => remove({ name, location }), "quiet danger", `Delete ${name}`),
  ];
  return pagedTable(
    backups.toSorted((a, b) => msOf(b.timestamp) - msOf(a.timestamp)),
    [
      ["Name", (it) => h("strong", {}, it.name)],
      ["Moment", (it) => time(msOf(it.timestamp))],
      ["Collections", (it) => number(it.collections.length), "number"],
      ["Rows", (it) => number(it.collections.reduce((rows, one) => rows + one.rows, 0)), "number"],
      ["Size", (it) => bytes(it.bytes), "number"],
      ["", actions, "actions"],
    ],
  );
}

/** @type {Page} */
export function backupsPage(query) {
  const location = query.get("location") ?? "";
  const wanted = input({
    type: "search",
    class: "mono",
    value: location,
    placeholder: "/mnt/backups or s3://bucket/prefix",
  });
  const picker = toolbar(
    () => go(href("backups", { location: wanted.value })),
    h("div", { class: "grow" }, labelled("Look in another location", wanted)),
    h("button", { type: "submit" }, "List"),
  );
  // Each loads by itself, so one that does not answer hides no other.
  const locationCard = (/** @type {string} */ name) =>
    card(
      name || "The server's own store",
      load(
        () => listBackups(name),
        (found) => backupTable(name, found),
      ),
    );
  const backups = load(knownLocations, (known) =>
    [...new Set([location, ...known].filter(Boolean)), ""].map(locationCard),
  );
  return [
    heading(
      "Backups",
      "Everything as it is at one moment. Nothing stops for it.",
      button("Back up now", () => create(location), "primary"),
    ),
    backups,
    card("", picker),
    schedulesCard(),
  ];
}
