// The searched texts of hits: a few lines, with the words of the query marked.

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
/** The length of an excerpt, and how much of that comes before its first mark. */
const EXCERPT_CHARS = 320;
const LEAD_CHARS = 80;

/** @typedef {Map<string, Map<string, string>>} Marks Marked texts, by their field and then by the row's key. */

/**
 * Finds the words of the query in the hits. Only the server knows which words its analyzer matches, and the hits may
 * be those of a search by meaning, so each text with keyword search is searched again among them.
 * @param {Target} target
 * @param {Description} about
 * @param {Row[]} hits
 * @param {string} query
 * @returns {Promise<Marks>}
 */
export async function findMarks(target, about, hits, query) {
  const key = keyOf(about);
  const keys = hits.map((hit) => hit[key.name]);
  const isText = key.type === "VarChar";
  /** @type {Marks} */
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
  return marked;
}

/**
 * A few lines of a text, around its first mark.
 * @param {string} text
 * @param {string} [marked] the same text with marks
 * @returns {Child}
 */
export function excerpt(text, marked) {
  const split = marked?.split(MARK);
  // The fragment is not the whole text if that is very long, has the mark itself, or has just changed.
  const parts = split?.join("") === text ? split : [text];
  const firstMark = parts.length > 1 ? parts[0].length : 0;
  const start = boundary(text, Math.min(firstMark - LEAD_CHARS, text.length - EXCERPT_CHARS));
  const end = boundary(text, start + EXCERPT_CHARS);
  let position = 0;
  const shown = parts.map((part, at) => {
    const inside = part.slice(Math.max(0, start - position), Math.max(0, end - position));
    position += part.length;
    return at % 2 && inside ? h("mark", {}, inside) : inside;
  });
  return [start > 0 && "… ", shown, end < text.length && "…"];
}

/**
 * The start of a word at or shortly before a position, or else the start of its character.
 * @param {string} text
 * @param {number} position
 */
function boundary(text, position) {
  const WORD_CHARS_MAX = 20;
  if (position <= 0 || position >= text.length) return Math.max(0, Math.min(position, text.length));
  const word = text.lastIndexOf(" ", position) + 1;
  if (position - word < WORD_CHARS_MAX) return word;
  const isSecondHalf = (text.codePointAt(position - 1) ?? 0) > 0xffff;
  return isSecondHalf ? position - 1 : position;
}
