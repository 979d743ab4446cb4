// Imports, backups, restores and compactions.

import { admin } from "../lib/api.js";
import { ask } from "../lib/dialogs.js";
import { h } from "../lib/dom.js";
import { duration } from "../lib/format.js";
import { load } from "../lib/loading.js";
import { badge, button, card, empty, heading, muted, pagedTable, progress, time } from "../lib/widgets.js";

/** @type {Record<string, Tone>} */
const TONES = { completed: "good", failed: "bad", running: "warn" };

/**
 * @param {JobInfo} job
 * @param {() => void} reload
 */
function cancel(job, reload) {
  ask({
    title: `Stop job ${job.id}`,
    content: h("p", {}, `The ${job.kind} of ${job.subject} stops once it has cleaned up, unless it finishes first.`),
    action: "Stop",
    run: () => admin("jobs/cancel", { id: job.id }).then(reload),
  });
}

/** @type {Page} */
export function jobsPage() {
  const place = { page: 0 };
  /** @type {(answer: {jobs: JobInfo[]}, reload: () => void) => Child} */
  const show = ({ jobs }, reload) => {
    if (!jobs.length) return empty("jobs", "No jobs", "Start an import or a backup, and follow it here.");
    return pagedTable(
      jobs.toReversed(),
      [
        ["Job", (job) => String(job.id)],
        ["Kind", (job) => h("strong", {}, job.kind)],
        ["About", (job) => job.subject],
        ["State", (job) => badge(job.state, TONES[job.state])],
        ["Progress", (job) => [!job.ended_ms && progress(job.percent, `Job ${job.id}`), " ", muted(job.detail)]],
        ["Requested", (job) => time(job.created_ms), "wide"],
        ["Took", (job) => job.ended_ms !== undefined && duration(job.ended_ms - job.created_ms), "number"],
        [
          "",
          (job) => !job.ended_ms && button("Stop", () => cancel(job, reload), "quiet", `Stop job ${job.id}`),
          "actions",
        ],
      ],
      place,
    );
  };
  const jobs = load(() => admin("jobs/list"), show, 2000);
  return [heading("Jobs", "Imports, backups, restores and compactions. They go on after a restart."), card("", jobs)];
}
