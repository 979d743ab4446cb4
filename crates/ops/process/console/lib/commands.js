// Commands for a terminal, with a button that copies them.

import { toast } from "./dialogs.js";
import { h } from "./dom.js";
import { button, code } from "./widgets.js";

/** A command in the advice of a server. It follows a colon or "or else", and ends with its clause. */
const COMMAND = /(?<=^|: |or else )(holdfast .*?)(?=, or |, then|, and |; |$)/;

/** @param {string} text */
export function command(text) {
  const shown = code(text);
  const copy = async () => {
    getSelection()?.selectAllChildren(shown);
    // Browsers offer the clipboard only to pages from HTTPS or from this machine.
    const isCopied = await navigator.clipboard?.writeText(text).then(
      () => true,
      () => false,
    );
    toast(isCopied ? "Copied." : "The command is selected: copy it with the keyboard.");
  };
  return h("span", { class: "command" }, shown, button("Copy", copy, "quiet", `Copy ${text}`));
}

/** @type {(advice: string) => Child} */
export const withCommands = (advice) => advice.split(COMMAND).map((part, at) => (at % 2 ? command(part) : part));
