// The partitions of a collection: create, load, release and drop them.

import { rest } from "../lib/api.js";
import { ask } from "../lib/dialogs.js";
import { h } from "../lib/dom.js";
import { count } from "../lib/format.js";
import { later, load } from "../lib/loading.js";
import { refresh } from "../lib/route.js";
import { button, card, code, empty, input, labelled, pagedTable } from "../lib/widgets.js";
import { liveRows, loadBadge } from "./fields.js";
import { loadCollection } from "./indexes.js";

/** @param {Target} target */
function create(target) {
  const name = input({ required: true });
  ask({
    title: "New partition",
    content: labelled("Name", name, "Letters, digits and underscores."),
    action: "Create",
    run: () => rest("partitions/create", { ...target, partitionName: name.value }).then(refresh),
  });
}

/** @type {(target: Target, name: string) => void} */
function release(target, name) {
  ask({
    title: `Release the partition ${name}`,
    content: h("p", {}, "Searches and queries leave its rows out until it is loaded again. It can then be dropped."),
    action: "Release",
    run: () => rest("partitions/release", { ...target, partitionNames: [name] }).then(refresh),
  });
}

/** @type {(target: Target, partitionName: string) => void} */
function drop(target, partitionName) {
  ask({
    title: `Drop the partition ${partitionName}`,
    content: h("p", {}, "Its rows go with it."),
    action: "Drop",
    destroys: partitionName,
    run: () => rest("partitions/drop", { ...target, partitionName }).then(refresh),
  });
}

/** @type {import("./collection.js").Tab} */
export function partitionsTab(target, about) {
  const key = about.fields.find((field) => field.partitionKey);
  if (key) {
    const advice = ["The server assigns rows to them by the partition key ", code(key.name), "."];
    return card("", empty("collections", count(about.partitionsNum, "partition"), advice));
  }
  /** @typedef {{name: string, state?: Promise<Row>}} Listed Only the rows on the page ask for their state. */
  /** @type {(show: (load: string, name: string) => Child) => (item: Listed) => Child} */
  const withState = (show) => (item) => {
    item.state ??= rest("collections/get_load_state", { ...target, partitionNames: [item.name] });
    return later(item.state.then(({ loadState }) => show(loadState, item.name)));
  };
  const actions = withState((state, name) =>
    state === "LoadStateNotLoad"
      ? [
          button("Load", () => loadCollection(target, about, [name]), "quiet", `Load ${name}`),
          name !== "_default" && button("Drop", () => drop(target, name), "quiet danger", `Drop ${name}`),
        ]
      : button("Release", () => release(target, name), "quiet", `Release ${name}`),
  );
  const show = (/** @type {string[]} */ names) =>
    pagedTable(
      names.map((name) => ({ name })),
      [
        ["Name", ({ name }) => h("span", { class: "name" }, name)],
        ["State", withState((state) => loadBadge({ load: state }))],
        ["Rows", ({ name }) => later(liveRows(target, name)), "number"],
        ["", actions, "actions"],
      ],
    );
  return card(
    "Partitions",
    load(() => rest("partitions/list", target), show),
    button("New partition", () => create(target)),
  );
}
