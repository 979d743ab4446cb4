// The fields, aliases and properties of a collection.

import { session } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { number } from "../lib/format.js";
import { later } from "../lib/loading.js";
import { badge, card, code, muted, stats, table } from "../lib/widgets.js";
import { aliasesCard } from "./aliases.js";
import { allFields, storedSize, typeName } from "./fields.js";

/** The numbers of the types of functions. */
const BM25 = 1;
const TEXT_EMBEDDING = 2;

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
  ];
  return [all.map((trait) => trait && badge(trait)), source && h("div", {}, origin(source)), analyzerOf(field)];
}

/**
 * Says how a function computes its field.
 * @param {Description["functions"][number]} source
 */
function origin(source) {
  const input = source.inputFieldNames.join(", ");
  if (source.type !== TEXT_EMBEDDING) return `${source.type === BM25 ? "BM25" : "MinHash"} of ${input}`;
  const model = parameter(source, "model_name");
  const provider = parameter(source, "provider");
  return [`Embedding of ${input} by `, model ? code(model) : "the model", ` (${provider})`];
}

/** @param {Field} field */
function analyzerOf(field) {
  if (parameter(field, "enable_analyzer")?.toLowerCase() !== "true") return null;
  const definition = parameter(field, "multi_analyzer_params") ?? parameter(field, "analyzer_params") ?? "standard";
  return h("div", {}, "Analyzer ", code(/^\{\s*"type"\s*:\s*"(\w+)"\s*\}$/.exec(definition)?.[1] ?? definition));
}

/** @type {(owner: {params: Pair[]}, key: string) => string | undefined} */
const parameter = ({ params }, key) => params.find((it) => it.key === key)?.value;

/** @type {import("./collection.js").Tab} */
export function schemaTab(target, about) {
  const fields = table(allFields(about), [
    ["Name", (field) => h("strong", {}, field.name)],
    ["Type", (field) => code(typeName(field))],
    ["Traits", (field) => traits(field, about)],
    ["Description", (field) => muted(field.description)],
  ]);
  const properties = [{ key: "dynamic field", value: about.enableDynamicField ? "yes" : "no" }, ...about.properties];
  const propertyTable = table(properties, [
    ["Name", ({ key }) => key],
    ["Value", ({ value }) => value],
  ]);
  /** @type {[string, Child][]} */
  const size = session.is_admin ? [["Stored", later(storedSize(target))]] : [];
  return [
    card("Fields", fields),
    stats([...size, ["Shards", number(about.shardsNum)], ["Consistency", about.consistencyLevel]]),
    h("div", { class: "columns" }, aliasesCard(target, about), card("Properties", propertyTable)),
  ];
}
