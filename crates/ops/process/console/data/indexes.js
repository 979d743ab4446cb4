// The indexes of a collection: create, replace and drop them, and add those that a load needs.

import { rest } from "../lib/api.js";
import { ask, attempt } from "../lib/dialogs.js";
import { fill, h } from "../lib/dom.js";
import { checked } from "../lib/json.js";
import { load } from "../lib/loading.js";
import { refresh } from "../lib/route.js";
import { badge, button, card, code, empty, input, labelled, muted, progress, select, table } from "../lib/widgets.js";
import { allFields, isVector } from "./fields.js";

/** @type {Record<string, string>} Examples of parameters, by index type. */
const PARAMETERS = {
  HNSW: '{"M": 16, "efConstruction": 200}',
  IVF_RABITQ: '{"nlist": 1024, "refine": true}',
  NGRAM: '{"min_gram": 2, "max_gram": 3}',
};

/**
 * The index types that suit a field, besides AUTOINDEX.
 * @param {Field} field
 */
function typesFor(field) {
  const type = field.elementType ?? field.type;
  if (type === "SparseFloatVector") return ["SPARSE_INVERTED_INDEX"];
  if (type === "BinaryVector") return ["BIN_FLAT", "MINHASH_LSH"];
  if (type === "Int8Vector") return ["HNSW"];
  if (isVector(field)) return ["HNSW", "IVF_RABITQ", "IVF_SQ8", "FLAT"];
  if (type === "Geometry") return ["RTREE"];
  if (type === "Timestamptz") return ["STL_SORT"];
  const hasFewValues = /^(Bool|Int|VarChar)/.test(type) && !field.primaryKey;
  const hasText = field.type === "VarChar" || field.type === "JSON";
  return ["INVERTED", ...(hasFewValues ? ["BITMAP"] : []), ...(hasText ? ["NGRAM"] : [])];
}

/**
 * The usual one is first.
 * @param {Field} field
 */
function metricsFor(field) {
  const type = field.elementType ?? field.type;
  if (type === "SparseFloatVector") return [field.isFunctionOutput ? "BM25" : "IP"];
  if (type === "BinaryVector" && field.isFunctionOutput) return ["MHJACCARD"];
  const metrics = type === "BinaryVector" ? ["HAMMING", "JACCARD"] : ["COSINE", "L2", "IP"];
  if (field.elementType) return [...metrics, ...metrics.map((it) => `MAX_SIM_${it}`)];
  return type === "BinaryVector" ? [...metrics, "MHJACCARD"] : metrics;
}

/** @type {(about: Description, field: Field) => boolean} */
const isIndexed = (about, field) => about.indexes.some((index) => index.fieldName === field.name);

/**
 * Loads a collection or some of its partitions. If vector fields lack an index, it asks for their metrics first.
 * @param {Target} target
 * @param {Description} about
 * @param {string[]} [partitionNames]
 */
export function loadCollection(target, about, partitionNames) {
  const start = () =>
    rest(partitionNames ? "partitions/load" : "collections/load", { ...target, partitionNames }).then(refresh);
  const lacking = allFields(about).filter((field) => isVector(field) && !isIndexed(about, field));
  if (!lacking.length) return attempt(start);
  const metrics = lacking.map((field) => select(metricsFor(field)));
  return ask({
    title: `Index and load ${target.collectionName}`,
    content: [
      h("p", {}, "Each vector field needs an index first. Choose the metric that its model was trained for."),
      lacking.map((field, at) => labelled(`Metric of ${field.name}`, metrics[at])),
    ],
    action: "Index and load",
    run: async () => {
      const indexParams = lacking.map((field, at) => ({
        fieldName: field.name,
        indexType: "AUTOINDEX",
        metricType: metrics[at].value,
      }));
      await rest("indexes/create", { ...target, indexParams });
      await start();
    },
  });
}

/**
 * @param {Target} target
 * @param {Field[]} fields those to choose from
 * @param {Row} [old] the index that is replaced
 */
function create(target, fields, old) {
  const [name, parameters, choices] = [input(), input({ class: "mono" }), h("div", { class: "fields" })];
  let [type, metric] = [select([]), select([])];
  const chosen = () => fields[field.selectedIndex];
  const showExample = () => {
    const path = { json_path: `${chosen().name}['key']`, json_cast_type: "VARCHAR" };
    parameters.placeholder = chosen().type === "JSON" ? JSON.stringify(path) : (PARAMETERS[type.value] ?? "{}");
  };
  const adapt = () => {
    type = select(["AUTOINDEX", ...typesFor(chosen())], old?.indexType, { onchange: showExample });
    metric = select(old ? [old.metricType] : isVector(chosen()) ? metricsFor(chosen()) : []);
    fill(choices, labelled("Type", type), metric.value && labelled("Metric", metric));
    name.placeholder = chosen().name;
    showExample();
  };
  const field = select(
    fields.map((it) => it.name),
    fields.find(isVector)?.name,
    { onchange: adapt },
  );
  adapt();
  ask({
    title: old ? `Replace the index ${old.indexName}` : "New index",
    content: [
      old
        ? h("p", {}, "It is rebuilt segment by segment, and searches go on.")
        : h("div", { class: "fields" }, labelled("Field", field), labelled("Name", name)),
      choices,
      labelled("Parameters", parameters, "A JSON object. If it is empty, the defaults apply."),
    ],
    action: old ? "Replace" : "Create",
    run: async () => {
      const params = {
        ...JSON.parse(checked("Parameters", parameters.value.trim() || "{}")),
        ...(old && { replace: true }),
      };
      const index = {
        fieldName: field.value,
        indexName: old?.indexName ?? name.value,
        indexType: type.value,
        metricType: metric.value,
        params,
      };
      await rest("indexes/create", { ...target, indexParams: [index] });
      refresh();
    },
  });
}

/**
 * @param {Target} target
 * @param {string} indexName
 */
function drop(target, indexName) {
  ask({
    title: `Drop the index ${indexName}`,
    content: h("p", {}, "The rows stay. To drop the index of a vector field, release the collection first."),
    action: "Drop",
    destroys: indexName,
    run: () => rest("indexes/drop", { ...target, indexName }).then(refresh),
  });
}

/** @param {Row} index */
function state({ indexName, indexState, failReason, indexedRows, totalRows }) {
  if (failReason) return [badge("Failed", "bad"), failReason];
  if (indexState === "Finished" && indexedRows >= totalRows) return badge("Ready", "good");
  return [badge("Building", "warn"), progress((100 * indexedRows) / (totalRows || 1), `Index ${indexName}`)];
}

/** @type {import("./collection.js").Tab} */
export function indexesTab(target, about) {
  const actions = (/** @type {Row} */ index) => {
    const vectors = allFields(about).filter((field) => field.name === index.fieldName && isVector(field));
    return [
      vectors.length > 0 &&
        button("Replace", () => create(target, vectors, index), "quiet", `Replace ${index.indexName}`),
      button("Drop", () => drop(target, index.indexName), "quiet danger", `Drop ${index.indexName}`),
    ];
  };
  const read = () =>
    Promise.all(about.indexes.map(({ indexName }) => rest("indexes/describe", { ...target, indexName })));
  const show = (/** @type {Row[][]} */ indexes) =>
    table(indexes.flat(), [
      ["Name", (index) => h("strong", {}, index.indexName)],
      ["Field", (index) => index.fieldName, "wide"],
      ["Type", (index) => code(index.indexType)],
      ["Metric", (index) => index.metricType, "wide"],
      ["State", state],
      ["Served by", (index) => muted(index.servedBy ?? index.indexType), "wide"],
      ["", actions, "actions"],
    ]);
  // A JSON field can have an index for each path.
  const free = allFields(about).filter((field) => field.type === "JSON" || !isIndexed(about, field));
  return card(
    "Indexes",
    about.indexes.length
      ? load(read, show, 3000)
      : empty("search", "No indexes", "Each vector field needs one. On other fields, they speed up filters."),
    free.length > 0 && button("New index", () => create(target, free)),
  );
}
