// Dialogs, and short messages about what was done.

import { fill, h } from "./dom.js";
import { messageOf } from "./loading.js";
import { button, input, labelled, notice } from "./widgets.js";

export const toasts = h("div", { class: "toasts", role: "status" });

/**
 * A failure stays until it is dismissed.
 * @param {string} text
 * @param {Tone} tone
 */
export function toast(text, tone = "good") {
  /** @type {() => void} */
  const dismiss = () => shown.remove();
  const shown = h("div", { class: `toast ${tone}` }, h("span", {}, text), button("×", dismiss, "quiet", "Dismiss"));
  toasts.append(shown);
  if (tone !== "bad") setTimeout(dismiss, 8000);
}

/**
 * Runs an action that needs no dialog, and shows its failure.
 * @param {() => Promise<unknown>} action
 */
export const attempt = (action) => action().catch((error) => toast(messageOf(error), "bad"));

/**
 * @param {string} title
 * @param {Child} content
 */
function open(title, content) {
  const dialog = h("dialog", { "aria-label": title, onclose: () => dialog.remove() }, h("h2", {}, title), content);
  document.body.append(dialog);
  dialog.showModal();
  return dialog;
}

/**
 * @param {string} title
 * @param {Child[]} content
 */
export function inform(title, ...content) {
  const close = button("Close", () => dialog.close());
  const dialog = open(title, h("div", { class: "stack" }, content, h("footer", {}, close)));
  close.focus({ preventScroll: true });
  return dialog;
}

/**
 * Asks before an action, and stays open until it has succeeded.
 * @param {object} question
 * @param {string} question.title
 * @param {Child} question.content
 * @param {string} question.action the label of the button
 * @param {string} [question.destroys] a name that must be typed first
 * @param {(onProgress: (text: string) => void) => Promise<unknown>} question.run
 */
export function ask({ title, content, action, destroys, run }) {
  const outcome = h("div", { "aria-live": "polite" });
  const confirm = h("button", { type: "submit", class: destroys ? "danger solid" : "primary" }, action);
  const typed = input({ oninput: () => update() });
  const cancel = button("Cancel", () => dialog.close());
  let isRunning = false;
  const update = () => {
    confirm.disabled = isRunning || (destroys !== undefined && typed.value !== destroys);
    cancel.textContent = isRunning ? "Continue in the background" : "Cancel";
  };
  const onsubmit = async (/** @type {Event} */ event) => {
    event.preventDefault();
    isRunning = true;
    update();
    fill(outcome, notice("Working…"));
    try {
      await run((text) => fill(outcome, notice(text)));
      dialog.close();
    } catch (error) {
      if (dialog.open) fill(outcome, notice(messageOf(error), "bad"));
      else toast(`${title}: ${messageOf(error)}`, "bad");
    }
    isRunning = false;
    update();
  };
  update();
  const guard = destroys !== undefined && labelled(`Type ${destroys} to confirm`, typed);
  const dialog = open(
    title,
    h("form", { class: "stack", onsubmit }, content, guard, outcome, h("footer", {}, cancel, confirm)),
  );
  return dialog;
}
