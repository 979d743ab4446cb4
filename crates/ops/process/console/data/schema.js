// The fields, indexes, partitions and properties of a collection.

import { rest } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { number } from "../lib/format.js";
import { load } from "../lib/loading.js";
import { badge, card, code, empty, muted, pagedTable, table } from "../lib/widgets.js";
import { allFields, typeName } from "./fields.js";

/**
 * @param {Field} field
 * @param {Description} about
 */
function traits(field, about) {
  const source = about.functions.find((it) => it.outputFieldNames.includes(field.name));
  const all = [
    field.primaryKey && "primary key",
    field.autoId && "generated",
    field.partitionKey && "partition key",
    field.clusteringKey && "clustering key",
    field.nullable && "nullable",
    source && `computed from ${source.inputFieldNames.join(", ")}`,
  ];
  return all.map((trait) => trait && badge(trait));
}

/** @param {Row[]} indexes */
function indexTable(indexes) {
  if (!indexes.length)
    return empty("search", "No indexes", "Each vector field needs one: call create_index from a client.");
  /** @type {(index: Row) => Child} */
  const state = ({ indexState, failReason }) =>
    failReason ? [badge("Failed", "bad"), failReason] : badge(indexState, indexState === "Finished" ? "good" : "warn");
  return table(indexes, [
    ["Name", (index) => h("strong", {}, index.indexName)],
    ["Field", (index) => index.fieldName],
    ["Type", (index) => code(index.indexType)],
    ["Metric", (index) => index.metricType],
    ["State", state],
    ["Indexed rows", (index) => `${number(index.indexedRows)} of ${number(index.totalRows)}`, "number"],
  ]);
}

/** @type {import("./collection.js").Tab} */
export function schemaTab(target, about) {
  const fields = table(allFields(about), [
    ["Name", (field) => h("strong", {}, field.name)],
    ["Type", (field) => code(typeName(field))],
    ["Traits", (field) => traits(field, about)],
    ["Description", (field) => muted(field.description)],
  ]);
  const indexes = load(
    () => Promise.all(about.indexes.map(({ indexName }) => rest("indexes/describe", { ...target, indexName }))),
    (found) => indexTable(found.flat()),
  );
  const partitions = load(
    () => rest("partitions/list", target),
    (/** @type {string[]} */ names) => pagedTable(names, [["Name", (name) => name]], undefined, 10),
  );
  const properties = [
    { key: "dynamic field", value: about.enableDynamicField ? "yes" : "no" },
    { key: "aliases", value: about.aliases.join(", ") || "none" },
    ...about.properties,
  ];
  const propertyTable = table(properties, [
    ["Name", ({ key }) => key],
    ["Value", ({ value }) => value],
  ]);
  return [
    card("Fields", fields),
    card("Indexes", indexes),
    h("div", { class: "columns" }, card("Partitions", partitions), card("Properties", propertyTable)),
  ];
}
