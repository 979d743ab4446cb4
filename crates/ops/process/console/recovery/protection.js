// How much each disaster would lose if it happened now.

import { admin, clusterStatus, listSchedules, now, session } from "../lib/api.js";
import { command, withCommands } from "../lib/commands.js";
import { h } from "../lib/dom.js";
import { count, duration } from "../lib/format.js";
import { load } from "../lib/loading.js";
import { href } from "../lib/route.js";
import { badge, card, heading, muted, notice, table } from "../lib/widgets.js";

/** @typedef {{loss: string, tone: Tone, why: string, link?: [text: string, page: string]}} Verdict */
/** @typedef {{ms: number, why: string, page: string, isFolder?: boolean}} Copy */

/** A loss of more than this is a warning. */
const SMALL_LOSS_MS = 60e3;

/** @param {number} ms */
const lastOf = (ms) => (ms > 0 ? `The last ${duration(ms)} of writes` : "Nothing");

/**
 * @param {ClusterStatus} status
 * @returns {Verdict}
 */
function crash(status) {
  const lacking = status.logs?.filter((log) => log.under_replicated.length).length;
  const kept = status.logs ? "on the disks of several log-nodes" : "on disk";
  const why = `A write is ${kept} before it is acknowledged.`;
  if (!lacking) return { loss: "Nothing", tone: "good", why };
  return {
    loss: "Nothing",
    tone: "warn",
    why: `${why} A copy is missing for ${count(lacking, "log")}.`,
    link: ["Nodes", "nodes"],
  };
}

/**
 * @param {ClusterStatus} status
 * @returns {Verdict}
 */
function lostLog({ channels }) {
  if (!channels.length || channels.some((it) => it.archive_lag_ms === null)) {
    const why = "A channel has no owner, or its writes are not archived: see stream_node.archive.";
    return { loss: "Up to all unflushed writes", tone: "warn", why, link: ["Nodes", "nodes"] };
  }
  const ms = Math.max(...channels.map((it) => it.archive_lag_ms ?? 0));
  const why = "Writes are archived in the object store, from which holdfast bootstrap rebuilds the server.";
  return { loss: lastOf(ms), tone: ms > SMALL_LOSS_MS ? "warn" : "good", why };
}

/**
 * The standby site that would lose least, for the group that would lose most.
 * @param {SiteStatus} here
 * @returns {Copy[]}
 */
function standbyCopies(here) {
  const theirs = (here.others ?? []).flatMap((site) => site.groups);
  const lags = here.groups.map((ours) => {
    if (ours.role === "standby" || ours.protection.is_synchronous) return 0;
    const following = theirs.filter((it) => it.group === ours.group && it.role === "standby" && it.phase !== "seeding");
    return Math.min(...following.map((it) => Math.max(1, 1000 * it.lag_seconds)));
  });
  const ms = Math.max(...lags);
  return Number.isFinite(ms) ? [{ ms, why: "Another site has the rest, and can take over.", page: "regions" }] : [];
}

/**
 * @param {Copy[]} copies
 * @param {string} without the advice if there is none
 * @param {[string, string]} link
 * @returns {Verdict}
 */
function best(copies, without, link) {
  const [copy] = copies.toSorted((a, b) => a.ms - b.ms);
  if (!copy) return { loss: "Everything", tone: "bad", why: without, link };
  return {
    loss: lastOf(copy.ms),
    tone: copy.ms > SMALL_LOSS_MS ? "warn" : "good",
    why: copy.why,
    link: ["Details", copy.page],
  };
}

/**
 * @param {ClusterStatus} status
 * @param {ScheduleInfo[]} schedules
 * @param {SiteStatus} sites
 * @returns {[string, Verdict][]}
 */
function verdicts(status, schedules, sites) {
  /** @type {Copy[]} */
  const copies = schedules.flatMap(({ schedule: { create }, backup_ms }) => {
    const { name, location } = create.backup;
    if (!location || create.scopes.length || backup_ms === undefined) return [];
    const isFolder = location.includes("/") && !location.includes("://");
    const why = `The schedule ${name} has a backup in ${location}.${isFolder ? " This holds if that is another disk." : ""}`;
    return [{ ms: Math.max(1, now() - backup_ms), why, page: "backups", isFolder }];
  });
  const second = status.second_bucket;
  if (second && !second.problems.length)
    copies.push({ ms: second.lag_ms, why: "The second bucket has the rest.", page: "nodes" });
  const elsewhere = copies
    .filter((copy) => !copy.isFolder)
    .map((copy) => ({ ...copy, why: `${copy.why} This holds if that is in another region.` }));
  const standbys = standbyCopies(sites);
  const noCopy =
    "No schedule, second bucket or standby site has a copy outside the store. Backups made by hand are not counted.";
  return [
    ["A process crashes", crash(status)],
    ["The log is lost, and the object store is left", lostLog(status)],
    [
      "The object store is lost, or the disk that has it",
      best([...standbys, ...copies], noCopy, ["Schedule a backup", "backups"]),
    ],
    [
      "The region is lost",
      best([...standbys, ...elsewhere], "No known copy is in another region.", ["Add a standby site", "regions"]),
    ],
  ];
}

/** @param {{tier: string, findings: Row[], unchecked: string[], advice: string[]}} check */
function tier({ tier, findings, unchecked, advice }) {
  const lacking = table(findings, [
    ["For the tier", (it) => badge(it.tier)],
    ["What is missing", (it) => it.problem],
    ["Remedy", (it) => withCommands(it.remedy)],
  ]);
  return [
    h(
      "p",
      { class: "padded" },
      "This deployment has the tier ",
      h("strong", {}, tier),
      ". ",
      muted("The tiers rise from single over backups, bucket, zones, second-bucket and standby to synchronous."),
    ),
    findings.length > 0 && lacking,
    advice.map((text) => h("footer", {}, muted("Advice: ", withCommands(text)))),
    unchecked.map((text) => h("footer", {}, muted(`Not checked: ${text}`))),
  ];
}

/** @param {{state: string, loss: string, recovery: Row | null, concerns: Row[]}} verdict */
function safety({ state, loss, recovery, concerns }) {
  const word = { safe: "Safe", unsafe: "Not safe" }[state] ?? "Unknown";
  const tone = state === "safe" ? "good" : "warn";
  const steps = table(concerns, [
    ["Why", (it) => it.problem],
    ["Next step", (it) => withCommands(it.remedy)],
  ]);
  return [
    h("p", { class: "padded" }, badge(word, tone), ` If this site vanished now, ${loss} would be lost.`),
    concerns.length > 0 && steps,
    recovery && h("footer", {}, muted(`To recover, provided that ${recovery.assumes}: `, command(recovery.command))),
  ];
}

/** @type {Page} */
export function protectionPage() {
  const read = async () => {
    const [status, schedules, sites] = await Promise.all([clusterStatus(), listSchedules(), admin("region/status")]);
    const problems = [
      ...(status.second_bucket?.problems ?? []).map((problem) => `The second bucket is not counted: ${problem}`),
      ...schedules.flatMap((it) =>
        it.problems.map((problem) => `Schedule ${it.schedule.create.backup.name}: ${problem}`),
      ),
    ];
    return { problems, all: verdicts(status, schedules, sites) };
  };
  /** @type {(entry: [string, Verdict]) => Child} */
  const tile = ([disaster, { loss, tone, why, link }]) =>
    h(
      "section",
      { class: `card verdict ${tone}`, "aria-label": disaster },
      h("h2", {}, disaster),
      h("strong", {}, loss),
      h("p", { class: "muted" }, why),
      link && h("a", { href: href(link[1]) }, link[0]),
    );
  const mistakes = [
    "Deleted or dropped something by mistake? ",
    h("a", { href: href("timeline") }, "Go back on the timeline"),
    ".",
  ];
  return [
    heading("Protection", "What would be lost if it happened now."),
    session.is_admin &&
      card(
        "Verdict",
        load(() => admin("verdict"), safety, 10e3),
      ),
    load(
      read,
      ({ problems, all }) => [
        problems.map((it) => notice(it, "warn")),
        h("div", { class: "columns two" }, all.map(tile)),
        notice(mistakes),
      ],
      10e3,
    ),
    session.is_admin &&
      card(
        "Tier",
        load(() => admin("check"), tier),
      ),
  ];
}
