// Shows what comes from the server: a placeholder, then the answer, or the failure and what to do about it.

import { connection, Failure, session } from "./api.js";
import { fill, h } from "./dom.js";
import { button, empty, muted } from "./widgets.js";

/** @param {unknown} error */
export const messageOf = (error) => (error instanceof Error ? error.message : String(error));

/**
 * @param {unknown} error
 * @param {() => void} retry
 */
export function failed(error, retry) {
  const kind = error instanceof Failure ? error.kind : "other";
  const again = button("Try again", retry);
  const advice = `Ask an administrator to give ${session.sso_name ?? session.user} a role that allows it.`;
  const shown =
    kind === "denied"
      ? empty("lock", "You may not see this", [messageOf(error), h("br"), advice])
      : kind === "unreachable"
        ? empty("alert", "No answer from the server", "This loads by itself when the server is back.", again)
        : kind === "locked"
          ? empty("lock", "This database is locked", messageOf(error), again)
          : empty("alert", "That did not work", messageOf(error), again);
  shown.classList.add("failed");
  shown.setAttribute("role", "alert");
  return shown;
}

connection.addEventListener("reachable", () => {
  for (const element of document.querySelectorAll(".loaded:has(> .failed)")) element.dispatchEvent(new Event("retry"));
});

/** Fetches what the page shows again. Unlike a refresh, it keeps forms and page numbers. */
export function reloadContent() {
  for (const element of document.querySelectorAll("main .loaded:not(:has(.loaded))"))
    element.dispatchEvent(new Event("retry"));
}

/**
 * @template T
 * @param {() => Promise<T>} fetchIt
 * @param {(answer: T, reload: () => void) => Child} show
 * @param {number} [everyMs] fetches again while the element is on a visible page
 */
export function load(fetchIt, show, everyMs) {
  const placeholder = h("div", { class: "skeleton", role: "status", "aria-label": "Loading" }, h("i"), h("i"), h("i"));
  const element = h("div", { class: "loaded" }, placeholder);
  let [latest, timer, shown] = [0, 0, ""];
  const poll = () => {
    if (element.isConnected && document.hidden) timer = setTimeout(poll, everyMs);
    else if (element.isConnected) reload();
  };
  async function reload() {
    clearTimeout(timer);
    const [mine, began] = [++latest, performance.now()];
    try {
      const answer = await fetchIt();
      if (mine !== latest) return;
      // An unchanged answer leaves selected text and scroll positions alone.
      const text = everyMs ? JSON.stringify(answer, (_, it) => (typeof it === "bigint" ? String(it) : it)) : "";
      if (!text || text !== shown) fill(element, show(answer, reload));
      shown = text;
    } catch (error) {
      if (mine !== latest) return;
      shown = "";
      fill(element, failed(error, reload));
      // Each refusal is a line in the audit log.
      if (error instanceof Failure && error.kind === "denied") return;
    }
    // A server that is slow to answer is asked less often.
    if (everyMs) timer = setTimeout(poll, Math.max(everyMs, Math.min(60e3, 5 * (performance.now() - began))));
  }
  element.addEventListener("retry", reload);
  reload();
  return element;
}

/**
 * A single value that arrives later.
 * @param {Promise<Child>} value
 */
export function later(value) {
  const element = h("span", {}, muted("…"));
  value.then(
    (shown) => fill(element, shown),
    (error) => fill(element, h("span", { class: "muted", title: messageOf(error) }, "unknown")),
  );
  return element;
}
