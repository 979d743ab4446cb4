// Calls the server: the routes of the HTTP port, and those of the public port below /ui/api.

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
export const session = {
  user: null,
  sso_name: null,
  is_admin: false,
  sees_status: false,
  sees_roles: false,
  database: "default",
  recovers: [],
  version: "",
  now_ms: 0,
};

const LOGIN = "holdfast.login";
/** A server that says nothing for this long counts as unreachable. */
const SILENCE_MAX_MS = 120e3;
let clockOffset = 0;

/** The time by the server's clock. */
export const now = () => Date.now() + clockOffset;

/** @param {number} ms */
export const pause = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

/**
 * Keeps `user:password` or a token until the tab is closed. Unlike a cookie, it is never sent for another page.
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
async function send(path, method, body) {
  const login = sessionStorage.getItem(LOGIN);
  const headers = {
    "Content-Type": "application/json",
    "X-Holdfast-Console": "1",
    "Accept-Type-Allow-Int64": "false",
    ...(login && { Authorization: `Basic ${login}` }),
  };
  let response;
  let text;
  try {
    const signal = AbortSignal.timeout(SILENCE_MAX_MS);
    response = await fetch(path, { method, headers, body, signal, cache: "no-store" });
    text = await response.text();
  } catch {
    throw fail("The server does not answer. If this was a change, check whether it was made.", "unreachable");
  }
  const isJson = response.headers.get("Content-Type")?.includes("json");
  if (response.ok) return { isJson, text };
  const message = (isJson ? JSON.parse(text).message : text.trim()) || `HTTP status ${response.status}`;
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
 * Reads a page of the HTTP port.
 * @param {string} route
 * @returns {Promise<Json>}
 */
export async function http(route) {
  const { isJson, text } = await send(`../${route}`, "GET");
  return isJson ? parseJson(text) : text;
}

/**
 * Takes a step of single sign-on.
 * @type {(step: Row) => Promise<Json>}
 */
export const ssoStep = async (step) => JSON.parse((await send("sso", "POST", JSON.stringify(step))).text);

/**
 * Calls a route of the REST API, and returns its `data`.
 * @param {string} route
 * @param {object | string} body
 * @returns {Promise<Json>}
 */
export async function rest(route, body = {}) {
  const sent = typeof body === "string" ? body : JSON.stringify(body);
  const answer = parseJson((await send(`api/v2/vectordb/${route}`, "POST", sent)).text);
  if (answer.code !== 0) throw new Failure(answer.message);
  return answer.data;
}

/**
 * Calls a route of the administrative API.
 * @param {string} route such as `jobs/list`
 * @returns {Promise<Json>}
 */
export async function admin(route, body = {}) {
  const sent = JSON.stringify(body, (_, value) => (typeof value === "bigint" ? String(value) : value));
  return parseJson((await send(`api/v2/admin/${route}`, "POST", sent)).text);
}

/** @returns {Promise<ClusterStatus>} */
export const clusterStatus = () => admin("status");

/** @returns {Promise<ScheduleInfo[]>} */
export const listSchedules = async () => (await admin("schedules/list")).schedules;

/**
 * Runs a task of `holdfast.admin.Backups` to its end.
 * @param {Row} task
 * @param {(text: string) => void} [onProgress]
 * @returns {Promise<TaskReport>}
 */
export async function runTask(task, onProgress) {
  let job = await admin("tasks/start", task);
  for (let wait = 30; !job.done && !job.failed; wait = Math.min(1000, wait * 1.5)) {
    const share = job.bytes ? `: ${Math.floor((100 * job.bytes_done) / job.bytes)}%` : "";
    onProgress?.(`${job.phase || "waiting"}${share}`);
    await pause(wait);
    job = await admin("tasks/get", { id: job.id }).catch((error) => {
      throw new Failure(`The task was started, and Jobs shows how it ends. ${error.message}`, error.kind);
    });
  }
  if (job.failed) throw new Failure(job.failed.message);
  return job.done;
}
