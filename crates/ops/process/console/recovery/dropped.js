// The dropped collections of a database that can be brought back.

import { runTask } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { exactTime, msOf } from "../lib/format.js";
import { load } from "../lib/loading.js";
import { hrefOf } from "../lib/route.js";
import { button, card, muted, notice, table } from "../lib/widgets.js";
import { restoreDropped } from "./restore.js";

/** @param {string} dbName */
export function droppedCard(dbName) {
  const target = (/** @type {DroppedCollection} */ it) => ({ dbName, collectionName: it.name });
  const show = (/** @type {TaskReport} */ { dropped, damage }) => {
    const action = (/** @type {DroppedCollection} */ it) =>
      dropped.find(({ name }) => name === it.name) === it
        ? button("Bring it back", () => restoreDropped(target(it)), "quiet", `Bring it back: ${it.name}`)
        : muted("A later one had this name");
    const list = table(dropped, [
      ["Collection", (it) => h("a", { href: hrefOf("timeline", target(it)) }, it.name)],
      ["Dropped", (it) => exactTime(msOf(it.dropped))],
      ["Kept until", (it) => exactTime(msOf(it.kept_until))],
      ["", action],
    ]);
    const none = h("p", { class: "padded muted" }, "None within the recovery window.");
    return [...damage.map((it) => notice(it, "bad")), dropped.length ? list : none];
  };
  return card(
    "Dropped collections",
    load(() => runTask({ list_dropped: { database: dbName } }), show),
  );
}
