// Calls the server: the routes of the HTTP port, and those of the public port below /ui/api.

/** A call that failed. */
export class Failure extends Error {
  /**
   * @param {string} message
   * @param {"unreachable" | "unauthenticated" | "denied" | "locked" | "other"} kind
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
const DATABASE_LOCKED = 2500;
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

function headers() {
  const login = sessionStorage.getItem(LOGIN);
  return {
    "Content-Type": "application/json",
    "X-Holdfast-Console": "1",
    ...(login && { Authorization: `Basic ${login}` }),
  };
}

const unreachable = () =>
  fail("The server does not answer. If this was a change, check whether it was made.", "unreachable");

/**
 * @param {number} status
 * @param {string} text
 */
function refusal(status, text) {
  const message = (text.startsWith("{") ? JSON.parse(text).message : text.trim()) || `HTTP status ${status}`;
  return fail(message, status === 401 ? "unauthenticated" : status === 403 ? "denied" : undefined);
}

/**
 * Sends a request, and returns its answer whatever the status.
 * @param {string} path relative to the console
 * @param {RequestInit} request
 */
export async function exchange(path, request) {
  try {
    const response = await fetch(path, {
      ...request,
      headers: { ...headers(), ...request.headers },
      cache: "no-store",
    });
    const isJson = response.headers.get("Content-Type")?.includes("json");
    return { status: response.status, isJson, text: await response.text() };
  } catch {
    throw unreachable();
  }
}

/**
 * @param {string} path
 * @param {string} method
 * @param {BodyInit} [body]
 */
async function send(path, method, body) {
  const signal = AbortSignal.timeout(SILENCE_MAX_MS);
  const answer = await exchange(path, { method, body, signal, headers: { "Accept-Type-Allow-Int64": "false" } });
  if (answer.status >= 300) throw refusal(answer.status, answer.text);
  return answer;
}

/**
 * Sends a file to a route of the administrative API, or receives one, however long that takes. Unlike `fetch`, this
 * reports the progress of an upload, and lets the browser keep a large answer on its disk.
 * @param {string} route
 * @param {Blob | string} body
 * @param {(request: XMLHttpRequest) => void} prepare
 * @returns {Promise<Json>}
 */
export async function transfer(route, body, prepare) {
  const request = new XMLHttpRequest();
  request.open("POST", `api/v2/admin/${route}`);
  for (const [name, value] of Object.entries(headers())) request.setRequestHeader(name, value);
  prepare(request);
  const warn = (/** @type {Event} */ event) => event.preventDefault();
  addEventListener("beforeunload", warn);
  await new Promise((resolve) => {
    request.addEventListener("loadend", resolve);
    request.send(body);
  });
  removeEventListener("beforeunload", warn);
  if (request.status === 0) throw new Failure(`The ${route} was interrupted. Start it again.`);
  if (request.status !== 200) throw refusal(request.status, await new Blob([request.response]).text());
  return request.response;
}

/**
 * Parses JSON without changing a digit.
 * @param {string} text
 * @param {(digits: string) => unknown} keep what an integer becomes that a double can't hold
 * @returns {Json}
 */
export function parseJson(text, keep = String) {
  if (!/(^|[:,[])\s*-?\d{16}/.test(text)) return JSON.parse(text);
  /** @type {(key: string, value: unknown, context?: {source?: string}) => unknown} */
  const exact = (_, value, { source = "" } = {}) =>
    /^-?\d+$/.test(source) && !Number.isSafeInteger(value) ? keep(source) : value;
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
 * Calls a route of the REST API, and returns the whole answer with its `text`.
 * @param {string} route
 * @param {object | string} body
 * @returns {Promise<Row>}
 */
export async function restAnswer(route, body) {
  const { text } = await send(
    `api/v2/vectordb/${route}`,
    "POST",
    typeof body === "string" ? body : JSON.stringify(body),
  );
  // In a row, a large integer must not look like a string when it is printed.
  const answer = parseJson(text, route.startsWith("entities/") ? JSON.rawJSON : String);
  if (answer.code !== 0) throw new Failure(answer.message, answer.code === DATABASE_LOCKED ? "locked" : "other");
  return { ...answer, text };
}

/** @type {(route: string, body?: object | string) => Promise<Json>} Returns only the `data` of the answer. */
export const rest = async (route, body = {}) => (await restAnswer(route, body)).data;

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
