// Saves the rows that pass a filter as a file.

import { transfer } from "../lib/api.js";
import { ask, toast } from "../lib/dialogs.js";
import { fill, h } from "../lib/dom.js";
import { bytes, count } from "../lib/format.js";
import { checkbox, code, input, labelled, select } from "../lib/widgets.js";
import { toCsv } from "./csv.js";
import { countRows, isVector } from "./fields.js";

const FORMATS = [
  ["Parquet", "parquet", "For pandas, DuckDB or Spark. An import reads it back exactly."],
  ["JSON Lines", "jsonl", "One JSON object on each line. An import reads it back exactly."],
  [
    "CSV",
    "csv",
    "For spreadsheets. An apostrophe goes in front of text that they would run or convert, and of integers that they would round.",
  ],
];
/** The browser has begun to save a file after this time. */
const SAVING_MS = 60e3;

/**
 * @param {Target} target
 * @param {Schema} about
 * @param {string} filter
 */
export async function download(target, about, filter) {
  const rows = await countRows(target, filter);
  if (!rows) throw new Error("There are no rows to download.");
  const [hint, more, withVectors] = [h("span"), h("div"), input({ type: "checkbox" })];
  const adapt = () => {
    fill(hint, FORMATS[format.selectedIndex][2]);
    fill(more, format.value === "CSV" && checkbox("Include vectors", withVectors));
  };
  const format = select(
    FORMATS.map(([name]) => name),
    null,
    { onchange: adapt },
  );
  adapt();
  ask({
    title: `Download ${count(rows, "row")}`,
    content: [
      filter && h("p", {}, "These are the rows that match ", code(filter), "."),
      labelled("Format", format, hint),
      more,
    ],
    action: "Download",
    run: async (onProgress) => {
      const [, ending] = FORMATS[format.selectedIndex];
      const { dbName: database, collectionName: collection, namespace } = target;
      const wanted = { database, collection, namespace, filter, format: ending === "csv" ? "jsonl" : ending };
      let file = await transfer("export", JSON.stringify(wanted), (request) => {
        request.responseType = "blob";
        request.addEventListener("progress", ({ loaded }) => onProgress(`Received ${bytes(loaded)}`));
      });
      const leftOut = withVectors.checked ? [] : about.fields.filter(isVector).map((it) => it.name);
      if (ending === "csv") file = await toCsv(file, leftOut);
      const link = h("a", { href: URL.createObjectURL(file), download: `${collection}.${ending}` });
      link.click();
      setTimeout(() => URL.revokeObjectURL(link.href), SAVING_MS);
      toast(`Downloaded ${link.download}, ${bytes(file.size)}.`);
    },
  });
}
