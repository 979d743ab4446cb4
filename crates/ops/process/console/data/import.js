// Brings rows into a collection: from a file on this computer, or by a bulk import of files that the server reads.

import { rest } from "../lib/api.js";
import { toast } from "../lib/dialogs.js";
import { fill, h } from "../lib/dom.js";
import { bytes, count, number } from "../lib/format.js";
import { load, messageOf } from "../lib/loading.js";
import { refresh } from "../lib/route.js";
import { badge, card, empty, input, labelled, notice, pagedTable, progress, submit, toolbar } from "../lib/widgets.js";

/** An insert has about this many characters. */
const BATCH_CHARS = 1 << 20;

/**
 * The lines of a file that are not empty, in batches, each with the number of characters that it covers.
 * @param {File} file
 */
async function* batches(file) {
  const reader = file
    .stream()
    .pipeThrough(new TextDecoderStream("utf-8", { fatal: true }))
    .getReader();
  for (let [text, isDone] = ["", false]; !isDone; ) {
    const piece = await reader.read();
    text += piece.value ?? "";
    isDone = piece.done;
    if (text.length < BATCH_CHARS && !isDone) continue;
    const end = isDone ? text.length : text.lastIndexOf("\n") + 1;
    const lines = text.slice(0, end).split("\n");
    yield { lines: lines.filter((line) => line.trim()), chars: end };
    text = text.slice(end);
  }
}

/** @param {Target} target */
function upload(target) {
  const file = input({ type: "file", accept: ".jsonl,.ndjson,.json", required: true });
  const outcome = h("div", { class: "break", "aria-live": "polite" });
  const start = submit("Insert");
  const run = async () => {
    const chosen = file.files?.[0];
    if (!chosen) return;
    let [rows, read] = [0, 0];
    start.disabled = true;
    try {
      for await (const { lines, chars } of batches(chosen)) {
        fill(outcome, progress((100 * read) / (chosen.size || 1), "Inserted"), ` ${count(rows, "row")}`);
        if (!lines.every((line) => /^\s*\{.*\}\s*$/s.test(line))) throw new Error("Each line must be one JSON object.");
        // The lines are sent as they are, so that large integers keep their digits.
        const request = `${JSON.stringify(target).slice(0, -1)},"data":[${lines.join(",")}]}`;
        if (lines.length) rows += Number((await rest("entities/insert", request)).insertCount);
        read += chars;
      }
      toast(`Inserted ${count(rows, "row")} into ${target.collectionName}.`);
      if (outcome.isConnected) refresh();
    } catch (error) {
      const text = `Stopped after ${count(rows, "row")}: ${messageOf(error)}`;
      if (outcome.isConnected) fill(outcome, notice(text, "bad"));
      else toast(text, "bad");
    }
    start.disabled = false;
  };
  const hint = "One JSON object on each line. Keep this tab open until it is done.";
  return toolbar(run, h("div", { class: "break" }, labelled("JSON Lines file", file, hint)), start, outcome);
}

/** @param {Target} target */
function bulkImport(target) {
  const paths = input({ required: true, class: "mono", placeholder: "2027/rows.parquet, 2027/more.csv" });
  const outcome = h("div", { class: "break" });
  const run = async () => {
    const all = paths.value.split(",").map((path) => path.trim());
    // NumPy files are columns of the same rows.
    const files = all.every((path) => path.endsWith(".npy")) ? [all] : all.map((path) => [path]);
    await rest("jobs/import/create", { ...target, files }).then(refresh, (error) =>
      fill(outcome, notice(messageOf(error), "bad")),
    );
  };
  const hint = "Parquet, JSON, CSV or NumPy files in the server's import.location.";
  return toolbar(run, h("div", { class: "break" }, labelled("Paths", paths, hint)), submit("Import"), outcome);
}

/**
 * @param {Row[]} jobs
 * @param {{page: number}} place
 */
function importTable(jobs, place) {
  if (!jobs.length) return empty("jobs", "No bulk imports", "One that you start shows its progress here.");
  /** @type {Record<string, Tone>} */
  const tones = { Completed: "good", Failed: "bad" };
  /** @type {import("../lib/widgets.js").Column<Row>[]} */
  const columns = [
    ["Job", (job) => job.jobId],
    ["State", (job) => badge(job.state, tones[job.state] ?? "warn")],
    ["Progress", (job) => job.reason ?? progress(Number(job.progress), `Job ${job.jobId}`)],
    ["Rows", (job) => number(job.importedRows), "number"],
    ["Size", (job) => bytes(Number(job.fileSize)), "number"],
  ];
  return pagedTable(jobs, columns, place);
}

/** @type {import("./collection.js").Tab} */
export function importTab(target) {
  const place = { page: 0 };
  const jobs = load(
    () => rest("jobs/import/list", target),
    ({ records }) =>
      importTable(
        records.toSorted((/** @type {Row} */ a, /** @type {Row} */ b) => b.jobId - a.jobId),
        place,
      ),
    2000,
  );
  return [
    h(
      "div",
      { class: "columns" },
      card("From this computer", upload(target)),
      card("From the server's files", bulkImport(target)),
    ),
    card("Bulk imports", jobs),
  ];
}
