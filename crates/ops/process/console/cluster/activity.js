// Live rates and latencies, and the slow requests.

import { admin, now } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { bytes, duration, short } from "../lib/format.js";
import { load } from "../lib/loading.js";
import { card, code, empty, heading, muted, pagedTable, time } from "../lib/widgets.js";
import { latency, readMetrics, sum } from "./metrics.js";
import { plot } from "./plot.js";

/** @typedef {import("./metrics.js").Sample} Sample */

const KEPT_MS = 5 * 60e3;
const SEARCHES = ["Search", "HybridSearch"];
const READS = [...SEARCHES, "Query"];
const WRITES = ["Insert", "Upsert", "Delete"];

/** @type {Record<string, number>[]} What was measured while this page was open. */
let points = [];
/** @type {{at: number, samples: Sample[]} | undefined} */
let previous;

async function measure() {
  const [samples, at] = [await readMetrics(), now()];
  const before = previous?.samples ?? samples;
  const seconds = previous ? (at - previous.at) / 1000 : NaN;
  /** @type {(counts: (labels: Record<string, string>) => boolean) => number} */
  const rate = (counts) => {
    const [then, latest] = [before, samples].map((it) => sum(it, "holdfast_proxy_requests_total", counts));
    // A restart resets the counters.
    return latest < then ? NaN : (latest - then) / seconds;
  };
  points = points.filter((point) => at - point.at < KEPT_MS);
  points.push({
    at,
    searches: rate(({ rpc }) => SEARCHES.includes(rpc)),
    queries: rate(({ rpc }) => rpc === "Query"),
    writes: rate(({ rpc }) => WRITES.includes(rpc)),
    failed: rate(({ outcome }) => outcome !== "ok" && outcome !== "forwarded"),
    readMedian: latency(before, samples, READS, 0.5),
    readTail: latency(before, samples, READS, 0.99),
    writeMedian: latency(before, samples, WRITES, 0.5),
    writeTail: latency(before, samples, WRITES, 0.99),
    used: sum(samples, "holdfast_runtime_memory_bytes"),
    resident: sum(samples, "process_resident_memory_bytes"),
  });
  previous = { at, samples };
  return at;
}

function plots() {
  const values = (/** @type {string} */ key) => points.map((point) => point[key]);
  /** @type {(keys: Record<string, string>) => [string, number[]][]} */
  const lines = (keys) => Object.entries(keys).map(([name, key]) => [name, values(key)]);
  const times = values("at");
  return h(
    "div",
    { class: "columns two" },
    plot(
      "Requests per second",
      times,
      lines({ searches: "searches", queries: "queries", writes: "writes", failed: "failed" }),
      short,
    ),
    plot("Memory", times, lines({ "of the budget": "used", resident: "resident" }), bytes, 1024),
    plot("Latency of reads", times, lines({ median: "readMedian", p99: "readTail" }), duration),
    plot("Latency of writes", times, lines({ median: "writeMedian", p99: "writeTail" }), duration),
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
  previous = undefined;
  const slow = load(
    () => admin("slow-requests"),
    (requests) => slowTable(requests, place),
    5000,
  );
  return [
    heading("Activity", "The requests to this process, measured while the page is open."),
    load(measure, plots, 2000),
    card("Slow requests", slow),
  ];
}
