// The searched texts of hits, whole, with the words of the query marked.

import { rest } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { keyOf } from "./fields.js";

/** Stands before and after each found word. Unicode reserves it for uses within a program. */
const MARK = "\ufdd0";
const HIGHLIGHTER = {
  params: {
    pre_tags: [MARK],
    post_tags: [MARK],
    highlight_search_text: true,
    fragment_offset: 65535,
    fragment_size: 65535,
    num_of_fragments: 1,
  },
};

/**
 * A column for each text that a function reads. Only the server knows which words its analyzer matches, and a hybrid
 * search takes no highlighter, so each text with keyword search is searched again among the hits.
 * @param {Target} target
 * @param {Description} about
 * @param {Row[]} hits
 * @param {string} query
 * @returns {Promise<import("../lib/widgets.js").Column<Row>[]>}
 */
export async function passageColumns(target, about, hits, query) {
  const key = keyOf(about);
  const keys = hits.map((hit) => hit[key.name]);
  const isText = key.type === "VarChar";
  /** @type {Map<string, Map<string, string>>} By the name of the text, and then by the row's key. */
  const marked = new Map(about.functions.map((it) => [it.inputFieldNames[0], new Map()]));
  for (const {
    inputFieldNames: [name],
    outputFieldNames: [annsField],
  } of about.functions) {
    if (!about.indexes.some((it) => it.fieldName === annsField && it.metricType === "BM25")) continue;
    const found = await rest("entities/search", {
      ...target,
      data: [query],
      annsField,
      filter: `${key.name} in ${isText ? "{keys}" : `[${keys}]`}`,
      exprParams: isText ? { keys } : undefined,
      limit: hits.length,
      outputFields: [key.name],
      highlighter: HIGHLIGHTER,
    });
    for (const hit of found) marked.get(name)?.set(hit[key.name], hit.highlight?.[name]?.fragments[0]);
  }
  return [...marked].map(([name, byKey]) => {
    const cell = (/** @type {Row} */ hit) => {
      const parts = byKey.get(hit[key.name])?.split(MARK);
      // The fragment is not the whole text if that is very long, has the mark itself, or has just changed.
      if (!parts || parts.join("") !== hit[name]) return hit[name];
      return parts.map((part, at) => (at % 2 ? h("mark", {}, part) : part));
    };
    return [name, cell, "passage"];
  });
}
