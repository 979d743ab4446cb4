// The fields, aliases and properties of a collection.

import { h } from "../lib/dom.js";
import { badge, card, code, muted, table } from "../lib/widgets.js";
import { aliasesCard } from "./aliases.js";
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
  return [
    card("Fields", fields),
    h("div", { class: "columns" }, aliasesCard(target, about), card("Properties", propertyTable)),
  ];
}
