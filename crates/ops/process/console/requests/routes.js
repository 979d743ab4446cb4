// The JSON routes of the public port, from its OpenAPI documents.

import { http } from "../lib/api.js";

/** @typedef {{name: string, type: string, about: string, isRequired: boolean}} Key */
/** @typedef {{summary: string, keys: Key[]}} Route */

/** @type {Record<string, Json>} */
const EMPTY = { string: "", integer: 0, number: 0, boolean: false, array: [], object: {} };

/** @returns {Promise<Map<string, Route>>} by their paths below /v2/ */
export async function readRoutes() {
  const routes = new Map();
  for (const { paths, components } of await Promise.all(
    ["vectordb", "admin"].map((api) => http(`ui/api/v2/${api}/openapi.json`)),
  )) {
    const resolve = (/** @type {Row} */ schema) =>
      schema.$ref ? components.schemas[schema.$ref.split("/").at(-1)] : schema;
    for (const [path, { post }] of Object.entries(paths)) {
      const request = post.requestBody.content["application/json"];
      if (!request || !post.responses[200].content["application/json"]) continue;
      const { properties = {}, required = [] } = resolve(request.schema);
      const keys = Object.entries(properties)
        .filter(([, schema]) => !schema.readOnly)
        .map(([name, schema]) => ({
          name,
          type: [resolve(schema).type ?? "JSON"].flat()[0],
          about: schema.description ?? "",
          isRequired: required.includes(name),
        }));
      routes.set(path.replace("/v2/", ""), { summary: post.summary, keys });
    }
  }
  return routes;
}

/**
 * A body to begin with.
 * @param {Route} route
 * @param {string} dbName
 */
export function template({ keys }, dbName) {
  /** @type {Row} A restore without a scope would restore everything. */
  const usual = { dbName, database: dbName, collection: "", scope: { database: dbName, collection: "" } };
  const wanted = keys.filter((key) => key.isRequired || key.name in usual);
  return Object.fromEntries(wanted.map(({ name, type }) => [name, usual[name] ?? EMPTY[type] ?? null]));
}
