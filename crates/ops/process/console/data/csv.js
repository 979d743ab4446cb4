// Turns JSON Lines into CSV for spreadsheets, which run formulas and guess types whether or not a cell is quoted.

import { members } from "../lib/json.js";

/** Text that begins with anything but a letter may be a formula, a number, a date or an error value. */
const NO_WORD = /^\P{L}/u;
/** Words that are taken for a truth value, an amount, or a date, such as the gene SEPT2. */
const VALUE_WORD =
  /^(true|false|(jan|feb|mar|apr|may|jun|jul|aug|sep|oct|nov|dec)[a-z]*[\s\-/.]*\d.*|(usd|eur|gbp|chf)\s*\d.*)\s*$/is;
/** Spreadsheets keep 15 digits. */
const LONG_INTEGER = /^-?\d{16,}$/;

/** @param {string} text */
const quoted = (text) => `"${text.replaceAll('"', '""')}"`;

/**
 * An apostrophe in front keeps a cell text. Text that begins with one gets another, so it can always be removed again.
 * @param {string} text
 */
const textCell = (text) => quoted(NO_WORD.test(text) || VALUE_WORD.test(text) ? `'${text}` : text);

function cell(json = "null") {
  if (json === "null") return "";
  if (json.startsWith('"')) return textCell(JSON.parse(json));
  if (LONG_INTEGER.test(json)) return textCell(json);
  return /^[[{]/.test(json) ? quoted(json) : json;
}

/**
 * The rows of an export in batches, with their dynamic keys beside their fields.
 * @param {Blob} file
 */
async function* batches(file) {
  const reader = file.stream().pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (let piece = await reader.read(); !piece.done; piece = await reader.read()) {
    const lines = (rest + piece.value).split("\n");
    rest = lines.pop() ?? "";
    yield lines.map((line) => {
      const row = members(line);
      const dynamic = members(row.get("$meta") ?? "{}");
      row.delete("$meta");
      for (const [key, json] of dynamic) row.set(row.has(key) ? `$meta.${key}` : key, json);
      return row;
    });
  }
}

/**
 * @param {Blob} file
 * @param {string[]} leftOut names of fields
 */
export async function toCsv(file, leftOut) {
  /** @type {Set<string>} */
  const found = new Set();
  for await (const rows of batches(file)) for (const row of rows) for (const name of row.keys()) found.add(name);
  const names = [...found].filter((name) => !leftOut.includes(name));
  // Without the byte order mark, Excel does not read it as UTF-8.
  const parts = [new Blob([`\uFEFF${names.map(textCell).join(",")}\r\n`])];
  for await (const rows of batches(file))
    parts.push(new Blob(rows.map((row) => `${names.map((name) => cell(row.get(name))).join(",")}\r\n`)));
  return new Blob(parts, { type: "text/csv" });
}
