// Works on JSON as text. Parsing and printing it would round large integers, turn 1.0 into 1, and reorder keys.

/**
 * The strings, other values and punctuation of valid JSON.
 * @param {string} text
 */
function* tokens(text) {
  const next = /[{}[\],:"]|[^\s{}[\],:"]+/g;
  for (let found = next.exec(text); found; found = next.exec(text)) {
    if (found[0] === '"') {
      let end = next.lastIndex;
      while (end < text.length && text[end] !== '"') end += text[end] === "\\" ? 2 : 1;
      next.lastIndex = end + 1;
    }
    yield text.slice(found.index, next.lastIndex);
  }
}

/** @param {string} text */
export const compact = (text) => [...tokens(text)].join("");

/**
 * The elements of an array, or the keys and values of an object in turn, each as JSON.
 * @param {string} text
 */
export function items(text) {
  const found = [];
  let [depth, item] = [0, ""];
  for (const token of tokens(text)) {
    if (token === "]" || token === "}") depth--;
    if (depth === 0 || (depth === 1 && (token === "," || token === ":"))) {
      if (item) found.push(item);
      item = "";
    } else item += token;
    if (token === "[" || token === "{") depth++;
  }
  return found;
}

/**
 * The JSON of each value of an object, by its key.
 * @param {string} text
 * @returns {Map<string, string>}
 */
export function members(text) {
  const [all, found] = [items(text), new Map()];
  for (let at = 0; at < all.length; at += 2) found.set(JSON.parse(all[at]), all[at + 1]);
  return found;
}

/** @type {(values: Iterable<[key: string, json: string]>) => string} */
export const objectOf = (values) => `{${[...values].map(([key, json]) => `${JSON.stringify(key)}:${json}`).join(",")}}`;

/** A part with up to this many characters stays on one line. */
const INLINE_MAX = 60;
/** So do parts that would be indented further than this. */
const MARGIN_MAX = 32;

/**
 * @param {string} text
 * @returns {string}
 */
export function indent(text, margin = "") {
  const json = text.trim();
  const isObject = json.startsWith("{");
  if ((!isObject && !json.startsWith("[")) || margin.length > MARGIN_MAX) return json;
  const all = items(json).map((item) => indent(item, `${margin}  `));
  const lines = isObject ? all.flatMap((key, at) => (at % 2 ? [] : `${key}: ${all[at + 1]}`)) : all;
  const [inline, end] = [lines.join(", "), json.at(-1)];
  if (inline.length <= INLINE_MAX || !/["[{]/.test(inline)) return `${json[0]}${inline}${end}`;
  return `${json[0]}\n${lines.map((line) => `${margin}  ${line}`).join(",\n")}\n${margin}${end}`;
}

/**
 * Refuses what a user has typed unless it is one JSON value.
 * @param {string} label
 * @param {string} text
 */
export function checked(label, text) {
  try {
    JSON.parse(text);
  } catch (error) {
    throw new Error(`${label}: ${error instanceof Error ? error.message : error}. Text needs double quotes here.`);
  }
  return compact(text);
}
