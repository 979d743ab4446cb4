// The schema that an import has inferred, with controls that override it.

import { h } from "../lib/dom.js";
import { count } from "../lib/format.js";
import { badge, button, checkbox, code, input, labelled, muted, notice, select, table } from "../lib/widgets.js";

/**
 * Options of an import, by the names of columns.
 * @typedef {object} Choices
 * @property {string} [key]
 * @property {boolean} [generate_key]
 * @property {string[]} text
 * @property {string[]} embed
 * @property {string[]} exclude
 * @property {Record<string, string>} types
 * @property {Record<string, string>} rename
 */
/** @typedef {ImportPlan["fields"][0]} Planned */

const TYPES = [
  "varchar",
  "text",
  "int64",
  "double",
  "bool",
  "json",
  "timestamptz",
  "geometry",
  "float_vector",
  "array<varchar>",
  "array<int64>",
  "array<double>",
];

/** @returns {Choices} */
export const noChoices = () => ({
  text: [],
  embed: [],
  exclude: [],
  types: Object.create(null),
  rename: Object.create(null),
});

/** Each is labelled with its flag of `holdfast import` too, because the server's advice names those. */
const OPTIONS = [
  ["key", "Key column", "Inferred"],
  ["type", "Types", "zip=varchar, year=int64"],
  ["exclude", "Columns to leave out", "notes, source"],
  ["partition", "Partition", "_default"],
  ["namespace", "Namespace", "That in the column $namespace"],
  ["metric", "Metric of vectors", "COSINE"],
  ["separator", "Separator in CSV", "A character, or tab"],
  ["header_line", "Line of the header", "The first, or that below a title"],
  ["sheet", "Sheet of a workbook", "The only one"],
  ["null", "Text for null in CSV", "An empty cell"],
  ["decimal", "Decimal mark in CSV", "comma or point"],
  ["date_order", "Order of dates in CSV", "day-first or month-first"],
  ["timezone", "Time zone", "UTC"],
  ["analyzer", "Analyzer", "standard"],
  ["model_server", "Model server", "openai, tei or local"],
  ["model", "Embedding model", ""],
];

/**
 * The options that are typed. They also help with a file from which no schema can be inferred.
 * @param {() => void} onchange
 * @param {Record<string, string | undefined>} initial
 */
export function moreOptions(onchange, initial) {
  const controls = OPTIONS.map(([name, , placeholder]) =>
    input({ name, placeholder, onchange, value: initial[name] ?? "" }),
  );
  const generates = input({ type: "checkbox", onchange });
  const documents = input({ type: "checkbox", onchange });
  const float16 = input({ type: "checkbox", onchange });
  const fields = OPTIONS.map(([name, label], at) => labelled(`${label} (--${name.replace("_", "-")})`, controls[at]));
  const list = (text = "") =>
    text
      .split(",")
      .map((it) => it.trim())
      .filter(Boolean);
  return {
    element: h(
      "details",
      {},
      h("summary", {}, "More options"),
      h(
        "div",
        { class: "options" },
        fields,
        checkbox("Generate the keys", generates),
        checkbox("Files that end with .txt are documents", documents),
        checkbox("Store vectors in 16 bits (--float16)", float16),
      ),
    ),
    /** @param {Choices} choices those of the table */
    over(choices) {
      const { type, exclude, header_line, ...others } = Object.fromEntries(
        controls.filter((it) => it.value).map((it) => [it.name, it.value]),
      );
      const types = list(type).map((pair) => pair.split(/\s*=\s*/).concat(""));
      return {
        ...choices,
        ...((others.key || generates.checked) && { key: undefined, generate_key: generates.checked }),
        ...others,
        documents: documents.checked || undefined,
        float16: float16.checked || undefined,
        header_line: header_line && (Number(header_line) || header_line),
        types: { ...choices.types, ...Object.fromEntries(types) },
        exclude: [...choices.exclude, ...list(exclude)],
      };
    },
  };
}

/**
 * @param {ImportPlan} plan
 * @param {Choices} choices which the controls change
 * @param {() => void} onChange
 */
export function planTable(plan, choices, onChange) {
  /** @type {<C extends HTMLElement>(control: C, label: string, apply: (control: C) => void) => C} */
  const wired = (control, label, apply) => {
    control.ariaLabel = label;
    control.addEventListener("change", () => {
      apply(control);
      onChange();
    });
    return control;
  };
  /** @type {(list: "text" | "embed" | "exclude", column: string, isIn: boolean) => void} */
  const set = (list, column, isIn) => {
    choices[list] = choices[list].filter((it) => it !== column).concat(isIn ? [column] : []);
  };
  /** @type {(column: string, isLeftOut: boolean) => void} The server refuses options about a column that is left out. */
  const leaveOut = (column, isLeftOut) => {
    set("exclude", column, isLeftOut);
    set("text", column, false);
    set("embed", column, false);
    delete choices.types[column];
    delete choices.rename[column];
    if (choices.key === column) delete choices.key;
  };
  const included = (/** @type {Planned} */ { column }) =>
    column === null
      ? muted("–")
      : h(
          "label",
          { class: "check" },
          wired(input({ type: "checkbox", checked: !choices.exclude.includes(column) }), `Import ${column}`, (box) =>
            leaveOut(column, !box.checked),
          ),
          column,
        );
  const name = (/** @type {Planned} */ { column, name, type }) =>
    column === null || !type
      ? name
      : wired(input({ value: name }), `Field for ${column}`, ({ value }) => {
          choices.rename[column] = value;
        });
  const type = (/** @type {Planned} */ { column, type }) =>
    column === null || plan.exists || !type
      ? type && code(type)
      : wired(select([...new Set([type, ...TYPES])], type), `Type of ${column}`, ({ value }) => {
          choices.types[column] = value;
        });
  const key = (/** @type {Planned} */ { column, name, type, key }) =>
    (key || (column !== null && /^(int|varchar)/.test(type))) &&
    wired(input({ type: "radio", name: "key", checked: key }), `${name} is the key`, () =>
      Object.assign(choices, { key: column ?? undefined, generate_key: column === null }),
    );
  /** @type {Record<"text" | "embed", Set<string>>} */
  const ticked = { text: new Set(), embed: new Set() };
  /** @type {(list: "text" | "embed", by: string, ending: string) => (field: Planned) => Child} */
  const searched = (list, by, ending) => {
    // The server may have chosen a column by itself, which stays when another is added.
    const has = (/** @type {Planned} */ { name }) =>
      plan.fields.some((it) => it.column === null && it.name === name + ending);
    const chosen = new Set([...choices[list], ...plan.fields.filter(has).flatMap((it) => it.column ?? [])]);
    ticked[list] = chosen;
    return ({ column, type }) =>
      column !== null &&
      /^(varchar|text)/.test(type) &&
      wired(input({ type: "checkbox", checked: chosen.has(column) }), `Search ${column} by ${by}`, (box) => {
        chosen[box.checked ? "add" : "delete"](column);
        choices.text = [...ticked.text].filter((it) => !choices.exclude.includes(it));
        choices.embed = [...ticked.embed].filter((it) => !choices.exclude.includes(it));
      });
  };
  const generateKey = () => {
    Object.assign(choices, { key: undefined, generate_key: true });
    onChange();
  };
  const leftOut = choices.exclude.map((column) => ({
    column,
    name: "",
    type: "",
    dim: null,
    key: false,
    nullable: false,
    note: "left out",
  }));
  const isNew = !plan.exists;
  const fields = table(
    [...plan.fields, ...leftOut],
    [
      ["Column", included, "value"],
      ["Field", name],
      ["Type", type],
      isNew && !plan.passages && ["Key", key],
      isNew && ["Keyword search", searched("text", "keywords", "_bm25")],
      isNew && ["Embed", searched("embed", "meaning", "_embedding")],
      [
        "Notes",
        (it) => [!!it.dim && badge(count(it.dim, "dimension")), it.nullable && badge("nullable"), muted(it.note)],
        "note",
      ],
    ],
  );
  const summary = h(
    "div",
    { class: "row spread" },
    h(
      "p",
      {},
      `${count(plan.rows, plan.passages ? "passage" : "row")} for the ${isNew ? "new" : "existing"} collection `,
      h("strong", {}, plan.collection),
      !isNew &&
        `. They replace ${plan.passages ? "the passages of files with the same names" : "rows that have the same keys"}.`,
    ),
    isNew &&
      plan.fields.some((it) => it.key && it.column !== null) &&
      button("Generate the keys instead", generateKey, "quiet"),
  );
  return h(
    "div",
    { class: "plan" },
    h(
      "div",
      { class: "stack padded" },
      summary,
      plan.notes.map((note) => notice(note)),
    ),
    fields,
  );
}
