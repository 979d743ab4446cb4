// The address of a page, which is the part of the URL after `#`.

import { session } from "./api.js";

/**
 * @param {string} page
 * @param {Record<string, string>} [query]
 */
export const href = (page, query) => `#/${page}${query ? `?${new URLSearchParams(query)}` : ""}`;

/**
 * @param {string} page
 * @param {Target} target
 * @param {Record<string, string>} [more]
 */
export const hrefOf = (page, { dbName, collectionName, namespace }, more) =>
  href(page, { db: dbName, name: collectionName, ...(namespace && { namespace }), ...more });

/**
 * @param {URLSearchParams} query
 * @returns {Target}
 */
export const targetOf = (query) => ({
  dbName: query.get("db") || session.database,
  collectionName: query.get("name") ?? "",
  namespace: query.get("namespace") || undefined,
});

/** @type {(target: Target) => Target} */
export const wholeCollection = ({ dbName, collectionName }) => ({ dbName, collectionName });

export function current() {
  const [page, ...query] = location.hash.slice(2).split("?");
  return { page: page || "collections", query: new URLSearchParams(query.join("?")) };
}

/** Shows the current page afresh. */
export function refresh() {
  dispatchEvent(new Event("hashchange"));
}

/** @param {string} address */
export function go(address) {
  if (location.hash === address) refresh();
  else location.hash = address;
}

/**
 * Notes the state of a page in its address, for a reload or a link.
 * @param {Record<string, string>} state
 */
export function remember(state) {
  const { page, query } = current();
  history.replaceState(null, "", href(page, { ...Object.fromEntries(query), ...state }));
}
