// Live rates and latencies, and the slow requests.

import { admin, http } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { bytes, duration, short } from "../lib/format.js";
import { load } from "../lib/loading.js";
import { card, code, empty, heading, muted, pagedTable, time } from "../lib/widgets.js";
import { plot } from "./plot.js";

/** @param {Row[]} samples */
function plots(samples) {
  /** @type {(name: string, value: (sample: Row) => number | undefined) => [string, number[]]} */
  const line = (name, value) => [name, samples.map((sample) => value(sample) ?? NaN)];
  const rates = ["searches", "queries", "writes", "failed"].map((key) => line(key, (it) => it[key] / it.seconds));
  const memory = [line("of the budget", (it) => it.used_bytes), line("resident", (it) => it.resident_bytes)];
  const latency = (/** @type {string} */ key) =>
    ["median", "p99"].map((name) => line(name, (it) => it[key]?.[`${name}_ms`]));
  const times = samples.map((sample) => sample.at_ms);
  return h(
    "div",
    { class: "columns two" },
    plot("Requests per second", times, rates, short),
    plot("Memory", times, memory, bytes, 1024),
    plot("Latency of reads", times, latency("read_latency"), duration),
    plot("Latency of writes", times, latency("write_latency"), duration),
  );
}

/**
 * @param {Row[]} requests
 * @param {{page: number}} place
 */
function slowTable(requests, place) {
  if (!requests.length)
    return empty("activity", "No slow requests", "Those that take longer than proxy.slow_request appear here.");
  return pagedTable(
    requests,
    [
      ["Ended", (it) => time(it.ended_ms)],
      ["Call", (it) => code(it.call)],
      ["Collection", (it) => [it.database, it.collection].filter(Boolean).join("."), "value"],
      ["User", (it) => it.user || muted("–")],
      ["Took", (it) => duration(it.took_ms), "number"],
    ],
    place,
    10,
  );
}

/** @type {Page} */
export function activityPage() {
  const place = { page: 0 };
  const slow = load(
    () => admin("slow-requests"),
    (requests) => slowTable(requests, place),
    5000,
  );
  return [
    heading("Activity", "The requests to this process in the last five minutes."),
    load(() => http("activity"), plots, 5000),
    card("Slow requests", slow),
  ];
}
