// The passages of imported documents, which a reader follows from one to the next.

import { rest } from "../lib/api.js";
import { fill, h } from "../lib/dom.js";
import { load } from "../lib/loading.js";
import { button, muted } from "../lib/widgets.js";

/** The fields that `holdfast import` gives the passages of documents, and their types. */
const FIELDS = { path: "VarChar", position: "Int64", text: "VarChar" };

/** @param {Schema} about */
export const arePassages = (about) =>
  Object.entries(FIELDS).every(([name, type]) => about.fields.some((it) => it.name === name && it.type === type));

/**
 * A button that gives way to the passage after this one, and to the button for the one after that.
 * @param {Target} target
 * @param {Row} passage
 * @returns {HTMLElement}
 */
export function nextPassage(target, passage) {
  const fetchNext = () =>
    rest("entities/query", {
      ...target,
      filter: `path == {path} and position == ${Number(passage.position) + 1}`,
      exprParams: { path: passage.path },
      outputFields: Object.keys(FIELDS),
      limit: 1,
      consistencyLevel: "Strong",
    });
  const show = (/** @type {Row[]} */ [next]) =>
    next ? [h("p", { class: "passage" }, next.text), nextPassage(target, next)] : muted("The document ends here.");
  const place = h("div", { class: "following" });
  const follow = () => {
    fill(place, load(fetchNext, show));
    // The button that had the focus is gone.
    place.tabIndex = -1;
    place.focus({ preventScroll: true });
  };
  fill(place, button("Next passage", follow, "link"));
  return place;
}
