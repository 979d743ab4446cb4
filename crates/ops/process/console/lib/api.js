// Calls the server: the routes of the HTTP port, and REST and gRPC below /ui/api.

import { decode, encode, readDescriptors } from "./protobuf.js";

/** A call that failed. */
export class Failure extends Error {
  /**
   * @param {string} message
   * @param {"unreachable" | "unauthenticated" | "denied" | "other"} kind
   */
  constructor(message, kind = "other") {
    super(message);
    this.kind = kind;
  }
}

/** Fires `unreachable` and `unauthenticated` when a call fails that way, and `reachable` after an outage. */
export const connection = new EventTarget();

/** @type {Session} */
export const session = { user: null, is_admin: false, sees_status: false, version: "", now_ms: 0 };

const LOGIN = "holdfast.login";
/** A server that says nothing for this long counts as unreachable. */
const SILENCE_MAX_MS = 120e3;
let clockOffset = 0;

/** The time by the server's clock. */
export const now = () => Date.now() + clockOffset;

/** @param {number} ms */
export const pause = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

/**
 * Keeps `user:password` or an API key until the tab is closed. Unlike a cookie, it is never sent for another page.
 * @param {string | null} secret
 */
export function setLogin(secret) {
  if (secret === null) sessionStorage.removeItem(LOGIN);
  else sessionStorage.setItem(LOGIN, btoa(String.fromCharCode(...new TextEncoder().encode(secret))));
}

export async function openSession() {
  Object.assign(session, await http("session"));
  clockOffset = session.now_ms - Date.now();
}

/**
 * @param {string} message
 * @param {Failure["kind"]} [kind]
 */
function fail(message, kind) {
  if (kind) connection.dispatchEvent(new Event(kind));
  return new Failure(message, kind);
}

/**
 * @param {string} path relative to the console
 * @param {string} method
 * @param {BodyInit} [body]
 */
async function send(path, method, body, type = "application/json") {
  const login = sessionStorage.getItem(LOGIN);
  const headers = {
    "Content-Type": type,
    "X-Holdfast-Console": "1",
    "Accept-Type-Allow-Int64": "false",
    ...(login && { Authorization: `Basic ${login}` }),
  };
  let response;
  let bytes;
  try {
    const signal = AbortSignal.timeout(SILENCE_MAX_MS);
    response = await fetch(path, { method, headers, body, signal, cache: "no-store" });
    bytes = new Uint8Array(await response.arrayBuffer());
  } catch {
    throw fail("The server does not answer. If this was a change, check whether it was made.", "unreachable");
  }
  const text = () => new TextDecoder().decode(bytes);
  if (response.ok) return { headers: response.headers, bytes, text };
  const isJson = response.headers.get("Content-Type")?.includes("json");
  const message = (isJson ? JSON.parse(text()).message : text().trim()) || `HTTP status ${response.status}`;
  throw fail(message, response.status === 401 ? "unauthenticated" : response.status === 403 ? "denied" : undefined);
}

/**
 * Parses JSON. Integers that a double can't hold become text, so that no digit changes.
 * @param {string} text
 * @returns {Json}
 */
export function parseJson(text) {
  if (!/(^|[:,[])\s*-?\d{16}/.test(text)) return JSON.parse(text);
  /** @type {(key: string, value: unknown, context?: {source?: string}) => unknown} */
  const exact = (_, value, context) =>
    /^-?\d+$/.test(context?.source ?? "") && !Number.isSafeInteger(value) ? context?.source : value;
  return JSON.parse(text, exact);
}

/**
 * Calls a route of the HTTP port.
 * @param {string} route
 * @param {object} [body]
 * @returns {Promise<Json>}
 */
export async function http(route, body, method = body ? "POST" : "GET") {
  const answer = await send(`../${route}`, method, body && JSON.stringify(body));
  return answer.headers.get("Content-Type")?.includes("json") ? parseJson(answer.text()) : answer.text();
}

/**
 * Calls a route of the REST API, and returns its `data`.
 * @param {string} route
 * @param {object | string} body
 * @returns {Promise<Json>}
 */
export async function rest(route, body = {}) {
  const sent = typeof body === "string" ? body : JSON.stringify(body);
  const answer = parseJson((await send(`api/v2/vectordb/${route}`, "POST", sent)).text());
  if (answer.code !== 0) throw new Failure(answer.message);
  return answer.data;
}

/** @type {Map<string, ReturnType<typeof readDescriptors>>} */
const descriptors = new Map();
/** @type {Record<string, Failure["kind"]>} */
const GRPC_FAILURES = { 7: "denied", 16: "unauthenticated" };
/** A gRPC message follows a flag and its length. */
const FRAME_BYTES = 5;

/**
 * @param {string} file the descriptors
 * @param {string} name
 * @param {Row} request
 */
async function grpc(file, name, request) {
  const known = descriptors.get(file) ?? readDescriptors((await send(file, "GET")).bytes);
  descriptors.set(file, known);
  const method = known.methods.get(name);
  if (!method) throw new Failure(`The server does not know ${name}: reload the page.`);
  const frame = Uint8Array.from([...Array(FRAME_BYTES).fill(0), ...encode(known.messages, method.input, request)]);
  new DataView(frame.buffer).setUint32(1, frame.length - FRAME_BYTES);
  const { headers, bytes } = await send(`api/${name}`, "POST", frame, "application/grpc");
  // A browser can't read trailers, but a failed call has no message, and its status is in the headers.
  if (bytes.length < FRAME_BYTES) {
    const message = decodeURIComponent(headers.get("grpc-message") ?? `${name} was not answered`);
    throw fail(message, GRPC_FAILURES[headers.get("grpc-status") ?? ""]);
  }
  return decode(known.messages, method.output, bytes.subarray(FRAME_BYTES));
}

/**
 * Calls a service of `holdfast.admin`.
 * @param {string} method such as `Jobs/List`
 */
export const admin = (method, request = {}) => grpc("admin.binpb", `holdfast.admin.${method}`, request);

/**
 * Calls Milvus's gRPC service.
 * @param {string} method
 */
export async function milvus(method, request = {}) {
  const answer = await grpc("public.binpb", `milvus.proto.milvus.MilvusService/${method}`, request);
  if (answer.status?.code) throw new Failure(answer.status.reason);
  return answer;
}

/** @returns {Promise<ClusterStatus>} */
export const clusterStatus = async () => parseJson((await admin("Cluster/GetStatus")).json);

/** @returns {Promise<ScheduleInfo[]>} */
export const listSchedules = async () => (await admin("Schedules/List")).schedules;

/**
 * Runs a task of `holdfast.admin.Backups` to its end.
 * @param {Row} task
 * @param {(text: string) => void} [onProgress]
 * @returns {Promise<TaskReport>}
 */
export async function runTask(task, onProgress) {
  let job = await admin("Backups/Start", task);
  for (let wait = 30; !job.done && !job.failed; wait = Math.min(1000, wait * 1.5)) {
    const share = job.bytes ? `: ${Math.floor((100 * job.bytes_done) / job.bytes)}%` : "";
    onProgress?.(`${job.phase || "waiting"}${share}`);
    await pause(wait);
    job = await admin("Backups/Get", { id: job.id }).catch((error) => {
      throw new Failure(`The task was started, and Jobs shows how it ends. ${error.message}`, error.kind);
    });
  }
  if (job.failed) throw new Failure(job.failed.message);
  return job.done;
}
