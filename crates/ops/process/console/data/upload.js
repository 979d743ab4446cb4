// Imports files from this computer. The server infers the schema as for `holdfast import`, and the user may correct it.

import { transfer } from "../lib/api.js";
import { toast } from "../lib/dialogs.js";
import { fill, h, icon } from "../lib/dom.js";
import { bytes, count, number } from "../lib/format.js";
import { messageOf } from "../lib/loading.js";
import { go, href, hrefOf, targetOf } from "../lib/route.js";
import { button, card, heading, input, labelled, muted, notice, progress } from "../lib/widgets.js";
import { databasePicker } from "./collections.js";
import { moreOptions, noChoices, planTable } from "./plan.js";
import { createSample } from "./sample.js";

/** A preview sends the files, so larger ones get one only on request. */
const PREVIEW_BYTES_MAX = 64 << 20;

/**
 * @param {File[]} files
 * @param {Row} options
 * @param {AbortSignal} signal
 * @param {(text: string, percent: number) => void} onProgress
 * @returns {Promise<{plan?: ImportPlan, done?: ImportPlan, failed?: {message: string}}>}
 */
async function send(files, options, signal, onProgress) {
  const head = JSON.stringify({ ...options, files: files.map(({ name, size }) => ({ name, bytes: size })) });
  const lines = (/** @type {string} */ text) => text.split("\n").slice(0, -1);
  const lastLine = (/** @type {string} */ text) => JSON.parse(lines(text).at(-1) ?? "{}");
  const answer = await transfer("import", new Blob([head, "\n", ...files]), (request) => {
    signal.addEventListener("abort", () => request.abort());
    request.upload.addEventListener("progress", ({ loaded, total }) =>
      onProgress(`sending: ${bytes(loaded)} of ${bytes(total)}`, (100 * loaded) / total),
    );
    request.addEventListener("progress", () => {
      const state = request.status === 200 && lastLine(request.responseText).progress;
      if (state)
        onProgress(
          `${state.stage}: ${count(state.rows, state.stage === "downloading" ? "byte" : "row")}`,
          state.total ? (100 * state.rows) / state.total : 0,
        );
    });
  });
  return Object.assign({}, ...lines(answer).map((line) => JSON.parse(line)));
}

/**
 * @param {Target} target without a collection, the user names it
 * @param {Child} [picker] chooses the database
 */
export function upload({ dbName, collectionName, namespace }, picker) {
  let [choices, running] = [noChoices(), new AbortController()];
  const [outcome, shown, chosen] = [
    h("div", { "aria-live": "polite" }),
    h("div"),
    muted("Parquet, Feather, Excel, CSV or JSON tables, or Markdown, HTML, PDF, Word or text documents"),
  ];
  /** @type {File[]} */
  let files = [];
  const size = () => files.reduce((sum, it) => sum + it.size, 0);
  // An import takes the focus from the form, which can end an edit. A preview would then stop the import.
  const changed = () => !form.inert && size() <= PREVIEW_BYTES_MAX && run(true);
  const onFiles = () => {
    [files, choices] = [[...(file.files ?? [])], noChoices()];
    // Otherwise a file that was corrected could not be chosen again.
    file.value = "";
    running.abort();
    fill(chosen, `${files.map((it) => it.name).join(", ")} (${bytes(size())})`);
    fill(shown);
    fill(outcome);
    for (const action of actions) action.disabled = !files.length;
    offer(false);
    changed();
  };
  /** @type {HTMLInputElement} */
  const file = input({ type: "file", multiple: true, "aria-label": "Files", onchange: onFiles });
  const oninput = () => {
    running.abort();
    fill(outcome);
    offer(false);
  };
  const name = input({ value: collectionName, placeholder: "The name of the file", oninput, onchange: changed });
  const more = moreOptions(changed, { namespace });
  const preview = button("Preview", () => run(true));
  const start = button("Import", () => run(false, !collectionName), "primary");
  const add = button("Import into the existing collection", () => run(false), "primary");
  const actions = [preview, start, add];
  for (const action of actions) action.disabled = true;
  const buttons = h("div", { class: "row" }, preview, start);

  /**
   * Creating a collection and adding to one have their own buttons, so that no preview changes what a click means.
   * @param {boolean} exists
   */
  function offer(exists) {
    const [wanted, other] = exists && !collectionName ? [add, start] : [start, add];
    other.replaceWith(wanted);
  }

  /** @param {ImportPlan} report */
  function finish({ collection, written, skipped, changes }) {
    const sentences = [
      `Imported ${count(written, changes ? "passage" : "row")} into ${collection}.`,
      skipped && `${number(skipped)} were there already.`,
      changes?.deleted && `Deleted ${count(changes.deleted, "passage")} of earlier versions.`,
    ];
    toast(sentences.filter(Boolean).join(" "));
    if (form.isConnected) go(hrefOf("collection", { dbName, collectionName: collection, namespace }));
  }

  /**
   * @param {boolean} isPreview
   * @param {boolean} [mustBeNew] whether the server refuses a name that is taken
   */
  async function run(isPreview, mustBeNew) {
    if (!files.length) return;
    running.abort();
    running = new AbortController();
    const { signal } = running;
    const options = {
      ...more.over(choices),
      database: dbName,
      collection: name.value || undefined,
      dry_run: isPreview,
      must_be_new: mustBeNew,
    };
    const stop = () => {
      running.abort();
      fill(
        outcome,
        !isPreview &&
          notice("Stopped. The rows so far stay, and importing the same files again adds the rest.", "warn"),
      );
    };
    const state = h("span", { class: "row" });
    fill(outcome, h("div", { class: "row" }, state, button("Stop", stop, "quiet")));
    for (const part of [form, shown, ...actions]) part.inert = !isPreview;
    try {
      const { plan, done, failed } = await send(files, options, signal, (text, percent) => {
        fill(state, progress(percent, "Progress"), text);
        // If this import is interrupted, the next one goes on with its collection.
        if (!isPreview && text.startsWith("writing")) offer(true);
      });
      // A row may be refused after the schema is known, which the user can then correct.
      if (plan) {
        name.placeholder = plan.collection;
        if (isPreview) offer(plan.exists);
        fill(shown, planTable(plan, choices, changed));
      }
      if (!done) throw new Error(failed?.message ?? "The import was interrupted. Start it again.");
      fill(outcome);
      if (!isPreview) finish(done);
    } catch (error) {
      if (!signal.aborted) fill(outcome, notice(messageOf(error), "bad"));
      if (!form.isConnected && !isPreview) toast(messageOf(error), "bad");
    }
    if (!isPreview) for (const part of [form, shown, ...actions]) part.inert = false;
  }

  const form = h(
    "div",
    { class: "stack padded" },
    h("label", { class: "drop" }, icon("upload"), h("strong", {}, "Choose files, or drop them here"), chosen, file),
    !collectionName && h("div", { class: "fields" }, picker, labelled("Collection", name)),
    more.element,
  );
  return card("From this computer", [form, shown, h("footer", { class: "outcome" }, outcome, buttons)]);
}

/** @type {Page} */
export function uploadPage(query) {
  const { dbName } = targetOf(query);
  return [
    heading(
      "Import",
      "Make a collection from tables or documents. You see its schema before anything is stored.",
      button("Create a sample", () => createSample(dbName)),
    ),
    upload(
      { dbName, collectionName: "" },
      databasePicker(dbName, (db) => go(href("import", { db }))),
    ),
  ];
}
