// The sites with their lag; switchover, failover, and the writes that a failover left behind.

import { admin } from "../lib/api.js";
import { command } from "../lib/commands.js";
import { ask, toast } from "../lib/dialogs.js";
import { h } from "../lib/dom.js";
import { bytes, count, duration } from "../lib/format.js";
import { load } from "../lib/loading.js";
import { refresh } from "../lib/route.js";
import {
  badge,
  button,
  card,
  checkbox,
  code,
  empty,
  heading,
  input,
  muted,
  notice,
  stats,
  table,
} from "../lib/widgets.js";

/**
 * @param {"switchover" | "failover"} command
 * @param {object} options
 */
async function takeOver(command, options) {
  const { primary, complete_until, plan } = await admin(`region/${command}`, options);
  for (const problem of plan?.missing ?? []) toast(`${primary} can't give ${problem}`, "bad");
  toast(`${primary} is the primary.${complete_until ? ` It has all writes up to ${complete_until}.` : ""}`);
  refresh();
}

/**
 * @param {SiteStatus} site
 * @param {GroupStatus} status
 */
function switchover(site, { group, primary }) {
  ask({
    title: `Make ${site.site} the primary`,
    content: h("p", {}, `Writes wait for a moment, and none is lost. ${primary} then follows.`),
    action: "Switch over",
    run: () => takeOver("switchover", { group }),
  });
}

/**
 * @param {SiteStatus} site
 * @param {GroupStatus} status
 */
function failover(site, { group, primary }) {
  const isDead = input({ type: "checkbox" });
  ask({
    title: `Fail over to ${site.site}`,
    content: [
      h(
        "p",
        {},
        `${site.site} takes over with what it has. Writes that only ${primary} has are missing until it is back and they are salvaged.`,
      ),
      checkbox(`${primary} is down, or no client can reach it`, isDead),
    ],
    action: "Fail over",
    destroys: primary,
    run: () => takeOver("failover", { group, assume_dead: isDead.checked }),
  });
}

/**
 * @param {SiteStatus} site
 * @param {boolean} isHere
 */
function siteCard(site, isHere) {
  /** @param {GroupStatus} status */
  const group = (status) => {
    const { role, phase, protection } = status;
    const isStandby = role === "standby";
    const actions = isHere
      ? h(
          "div",
          { class: "row" },
          button("Switch over", () => switchover(site, status), "primary"),
          button("Fail over", () => failover(site, status), "danger"),
        )
      : h("small", {}, `To make ${site.site} the primary, open its console.`);
    return h(
      "li",
      {},
      h(
        "div",
        {},
        site.groups.length > 1 && h("strong", {}, `${status.group} `),
        badge(role, role === "primary" ? "good" : isStandby ? "plain" : "bad"),
        phase !== "active" && badge(phase, "warn"),
        badge(protection.is_synchronous ? "synchronous" : "asynchronous"),
        protection.automatic_failover && badge("automatic failover", "good"),
      ),
      stats([
        ["Lag", isStandby ? duration(1000 * status.lag_seconds) : "–"],
        ["To copy", isStandby ? bytes(status.lag_bytes) : "–"],
        ["Term", status.term],
      ]),
      [status.problem, protection.problem].map((problem) => problem && notice(problem, "warn")),
      status.arriving.map((name) => notice(`The files of ${name} have not arrived.`, "warn")),
      status.incomplete.map((name) => notice(`${name} is incomplete: apply the former primary's salvage.`, "bad")),
      isStandby && actions,
    );
  };
  const content = site.problem ? h("li", {}, notice(site.problem, "bad")) : site.groups.map(group);
  return card(`${site.site}${isHere ? " (this site)" : ""}`, h("ul", { class: "tiles" }, content), muted(site.address));
}

/** @param {{salvages: Row[], unreachable: string[]}} list */
function salvageTable({ salvages, unreachable }) {
  /** @param {string} id */
  const apply = (id) =>
    ask({
      title: `Apply ${id}`,
      content: h("p", {}, "Its last change of each key is written, unless that key was changed since the failover."),
      action: "Apply",
      run: () =>
        admin("region/salvage/apply", { id }).then(() => toast(`Applied ${id}. It stays until it is discarded.`)),
    });
  /** @param {string} id */
  const discard = (id) =>
    ask({
      title: `Discard ${id}`,
      content: h("p", {}, "Writes that were not applied are lost for good."),
      action: "Discard",
      destroys: id,
      run: () => admin("region/salvage/discard", { id }).then(refresh),
    });
  const part = (/** @type {Row} */ it) =>
    h("div", {}, `${it.database}.${it.collection}: ${count(it.rows, "row")}, ${count(it.deletes, "delete")}`);
  const found = table(salvages, [
    ["Id", (it) => code(it.id)],
    ["Site", (it) => it.site],
    [
      "Contains",
      (it) => [it.collections.map(part), it.definitions.map((/** @type {string} */ text) => h("div", {}, text))],
    ],
    [
      "",
      ({ id }) => [button("Apply", () => apply(id), "quiet"), button("Discard", () => discard(id), "quiet danger")],
      "actions",
    ],
  ]);
  const none = empty(
    "archive",
    "Nothing was found to salvage",
    "After a failover, the writes that only the old primary had appear here.",
  );
  return [unreachable.map((site) => notice(`Not asked: ${site}`, "warn")), salvages.length ? found : none];
}

/** @type {Page} */
export function regionsPage() {
  /** @type {HTMLElement | undefined} */
  let salvage;
  const show = (/** @type {SiteStatus} */ here) => {
    if (!here.others?.length) {
      const start = command(`holdfast standalone --standby-of ${here.address || "http://THIS-SERVER:19530"}`);
      return card(
        "",
        empty("globe", "This is the only site", [
          "A standby site copies everything, serves reads, and can take over. Start one with ",
          start,
        ]),
      );
    }
    salvage ??= card(
      "Salvage",
      load(() => admin("region/salvage/list"), salvageTable),
    );
    return [
      h(
        "div",
        { class: "columns" },
        siteCard(here, true),
        here.others.map((site) => siteCard(site, false)),
      ),
      salvage,
    ];
  };
  return [
    heading("Regions", "The primary, its standby sites, and how far they are behind."),
    load(() => admin("region/status"), show, 3000),
  ];
}
