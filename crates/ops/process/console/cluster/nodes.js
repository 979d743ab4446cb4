// Zones, nodes, channels, replicas and the copies of the logs.

import { rowCount } from "../data/fields.js";
import { clusterStatus } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { bytes, count, duration, number } from "../lib/format.js";
import { load } from "../lib/loading.js";
import { hrefOf } from "../lib/route.js";
import { badge, card, empty, heading, muted, notice, pagedTable, stats, time } from "../lib/widgets.js";
import { memoryCard } from "./metrics.js";

const PROBLEMS_MAX = 10;

/** @type {(node: NodeStatus) => boolean} The state of the active coordinator has a second part. */
const isOk = (node) => node.state.split(",")[0] === "ok";

/** @param {ClusterStatus} status */
function problems(status) {
  return [
    status.etcd_problem && `etcd does not answer: ${status.etcd_problem}`,
    ...status.nodes.map((node) => (node.problem || !isOk(node)) && `${node.node}: ${node.problem || node.state}`),
    ...(status.etcd_members ?? []).map((it) => it.state === "down" && `etcd member ${it.name} is down.`),
    ...(status.logs ?? []).map((it) => it.under_replicated.length && `Log ${it.log} lacks a copy.`),
    ...status.failing_stores.map(
      (it) => `The object store ${it.store} fails for ${it.nodes.join(", ")}: ${it.problem}`,
    ),
    // Processes of earlier releases name neither the store nor the cause.
    ...status.without_object_store.map(
      (node) => !status.failing_stores.length && `${node} can't reach the object store.`,
    ),
    ...status.open_to_all.map((node) => `${node} serves other machines without a login: set auth.enabled = true.`),
    ...status.channels.map((it) => it.owner === null && `Channel ${it.channel} has no owner, so its writes wait.`),
    status.damaged_logs?.length &&
      `${count(status.damaged_logs.length, "log")} with damaged metadata: see holdfast status.`,
    ...status.problems.map(({ name, problem }) => `${name}: ${problem}`),
    status.storage?.warning && `Storage: ${status.storage.warning}.`,
    status.rows_problem && `Row counts are missing: ${status.rows_problem}`,
  ].filter((problem) => typeof problem === "string");
}

/**
 * @param {NodeStatus} node
 * @param {ClusterStatus} status
 */
function nodeTile(node, status) {
  const isLogNode = node.roles.includes("log-node");
  const owned = status.channels.filter((it) => !isLogNode && it.owner === node.node).length;
  const facts = [node.address, `version ${node.version}`, owned > 0 && `owns ${count(owned, "channel")}`];
  const role = (/** @type {string} */ name) =>
    name === "coordinator" && status.coordinator === node.node ? badge("active coordinator", "good") : badge(name);
  return h(
    "li",
    {},
    h("div", { class: "row spread" }, h("strong", {}, node.node), badge(node.state, isOk(node) ? "good" : "warn")),
    h("div", {}, node.roles.filter((name) => name !== node.node).map(role)),
    h("small", {}, facts.filter(Boolean).join(" · ")),
  );
}

/** @param {ClusterStatus} status */
function zoneCards(status) {
  const zones = [...new Set(status.nodes.map((node) => node.zone))].sort();
  const tiles = (/** @type {string} */ zone) =>
    status.nodes.filter((it) => it.zone === zone).map((it) => nodeTile(it, status));
  return zones.map((zone) => card(zone ? `Zone ${zone}` : "Server", h("ul", { class: "tiles" }, tiles(zone))));
}

/** @param {NonNullable<ClusterStatus["etcd_members"]>} members */
function etcdCard(members) {
  const tiles = members.map(({ name, address, state }) =>
    h(
      "li",
      {},
      h("div", { class: "row spread" }, h("strong", {}, name), badge(state, state === "ok" ? "good" : "warn")),
      h("small", {}, address),
    ),
  );
  return card("etcd", h("ul", { class: "tiles" }, tiles));
}

/**
 * @param {ClusterStatus} status
 * @param {{page: number}} place
 */
function channelTable(status, place) {
  const copies = (/** @type {number} */ channel) => {
    const lacking = status.logs?.find(({ log }) => log === channel)?.under_replicated.length;
    if (lacking === undefined) return muted("unknown");
    return lacking ? badge(`a copy is missing for ${count(lacking, "segment")}`, "warn") : badge("complete", "good");
  };
  /** @type {(channel: ClusterStatus["channels"][0]) => Child} */
  const standbys = ({ standbys }) =>
    standbys.length
      ? standbys.map(({ node, hot, behind }) =>
          badge(`${node}${behind ? `, ${number(behind)} behind` : ""}`, hot ? "good" : "warn"),
        )
      : muted("none");
  return pagedTable(
    status.channels,
    [
      ["Channel", (it) => it.channel],
      ["Owner", (it) => (it.owner === null ? badge("none", "bad") : it.owner)],
      ["Standby", standbys],
      !!status.logs && ["Log copies", (it) => copies(it.channel)],
      ["Epoch", (it) => it.epoch, "number"],
      ["Position", (it) => it.applied !== null && number(it.applied), "number"],
      [
        "Archive lag",
        (it) => (it.archive_lag_ms === null ? muted("no archive") : duration(it.archive_lag_ms)),
        "number",
      ],
    ],
    place,
  );
}

/**
 * @param {ClusterStatus} status
 * @param {{page: number}} place
 */
function replicaTable(status, place) {
  const loaded = status.collections.filter((it) => it.replicas > 0).sort((a, b) => (b.rows ?? 0) - (a.rows ?? 0));
  if (!loaded.length) return empty("collections", "No collection is loaded", "Load one to see which nodes serve it.");
  /** @type {(part: ClusterStatus["collections"][0]["nodes"][0]) => Child} */
  const served = ({ node, segments, bytes: size, opening }) =>
    badge(`${node}: ${count(segments, "segment")}, ${bytes(size)}`, opening ? "warn" : "plain");
  const link = (/** @type {string} */ dbName, /** @type {string} */ collectionName) =>
    h("a", { class: "name", href: hrefOf("collection", { dbName, collectionName }) }, `${dbName}.${collectionName}`);
  return pagedTable(
    loaded,
    [
      ["Collection", (it) => [link(it.database, it.name), it.indexing && h("div", {}, muted(it.indexing.summary))]],
      ["Flushed rows are served by", (it) => it.nodes.map(served)],
      ["Replicas", (it) => it.replicas, "number"],
      ["Search effort", (it) => it.search_effort ?? muted("unknown"), "number wide"],
      ["Rows", (it) => (it.rows === null ? muted("unknown") : rowCount(it.rows, it.rows_are_estimated)), "number"],
    ],
    place,
    10,
  );
}

/** @param {NonNullable<ClusterStatus["storage"]>} it */
function storageCard(it) {
  return card("Storage", [
    stats([
      ["Live", bytes(it.live_bytes)],
      ["Dead rows", bytes(it.dead_rows_bytes)],
      ["Window", bytes(it.window_bytes)],
      ["Archive", bytes(it.archive_bytes)],
      ["Backups", bytes(it.backups_bytes)],
      ["Garbage", bytes(it.garbage_bytes)],
    ]),
    h(
      "footer",
      {},
      muted(
        `The local disk has ${bytes(it.disk_free_bytes)} free of ${bytes(it.disk_bytes)}. `,
        it.history_bytes_max !== null && `Window and archive may take ${bytes(it.history_bytes_max)}. `,
        it.history_from !== null && ["History since ", time(Date.parse(it.history_from)), ". "],
        ["Measured ", time(Date.parse(it.measured)), "."],
      ),
    ),
  ]);
}

/** @type {Page} */
export function nodesPage() {
  const [channels, replicas] = [{ page: 0 }, { page: 0 }];
  const show = (/** @type {ClusterStatus} */ status) => {
    const found = problems(status);
    return [
      stats([
        ["Health", found.length ? badge(count(found.length, "problem"), "bad") : badge("No problems", "good")],
        ["Nodes", new Set(status.nodes.map((node) => node.node)).size],
        ["Zones", new Set(status.nodes.map((node) => node.zone)).size],
        ["Channels", status.channels.length],
        ["Collections", number(status.collections.length)],
      ]),
      found.slice(0, PROBLEMS_MAX).map((problem) => notice(problem, "warn")),
      found.length > PROBLEMS_MAX && notice("holdfast status lists the other problems.", "warn"),
      h("div", { class: "columns" }, zoneCards(status), status.etcd_members && etcdCard(status.etcd_members)),
      status.storage && storageCard(status.storage),
      card("Channels", channelTable(status, channels)),
      card("Replicas", replicaTable(status, replicas)),
    ];
  };
  return [heading("Nodes", "Who runs where, and who serves what."), load(clusterStatus, show, 10e3), memoryCard()];
}
