// Sends a request as it is typed, and shows the answer as it comes.

import { exchange, session } from "../lib/api.js";
import { ask, inform } from "../lib/dialogs.js";
import { fill, h } from "../lib/dom.js";
import { bytes, duration, number } from "../lib/format.js";
import { checked, indent } from "../lib/json.js";
import { load, messageOf } from "../lib/loading.js";
import { targetOf } from "../lib/route.js";
import {
  badge,
  button,
  card,
  code,
  empty,
  heading,
  input,
  labelled,
  muted,
  notice,
  submit,
  table,
  textarea,
  toolbar,
} from "../lib/widgets.js";
import { readRoutes, template } from "./routes.js";
import { tutorial } from "./tutorial.js";

/** @typedef {{route: string, text: string}} Draft */

const SHOWN_CHARS_MAX = 500e3;
const HISTORY_MAX = 10;
const DESTRUCTIVE =
  /\b(drop|delete|truncate|trim|restore|remove|discard|forget|give-up|failover|accept-loss|finish|tasks\/start)/;

/** @type {{user: string | null, draft?: Draft, history: Draft[]}} Requests may have passwords, so they are never stored. */
let kept = { user: null, history: [] };

/** @param {Draft} request */
function showCurl({ route, text }) {
  const quoted = (/** @type {string} */ word) => `'${word.replaceAll("'", "'\\''")}'`;
  const login = session.user === null ? "" : ' -H "Authorization: Bearer $HOLDFAST_TOKEN"';
  const command = textarea(
    `curl ${quoted(`${location.protocol}//${location.hostname}:19530/v2/${route}`)}${login} -d ${quoted(text)}`,
    { readonly: true },
  );
  inform("The same request with curl", labelled("Command", command, "Change the port if clients use another."));
  command.select();
}

/** @param {Draft} request */
async function answerCard({ route, text: body }) {
  const began = performance.now();
  const { status, isJson, text } = await exchange(`api/v2/${route}`, { method: "POST", body });
  const took = performance.now() - began;
  // REST reports most failures with the status 200.
  const failure = status === 200 ? /^\{"code":([1-9]\d*)/.exec(text)?.[1] : `HTTP ${status}`;
  const isCut = text.length > SHOWN_CHARS_MAX;
  return card(
    "Answer",
    [
      h("pre", { tabindex: 0 }, isJson && !isCut ? indent(text) : text.slice(0, SHOWN_CHARS_MAX)),
      isCut && h("footer", {}, muted(`Only the first ${number(SHOWN_CHARS_MAX)} characters are shown.`)),
    ],
    failure ? badge(`Failed: ${failure}`, "bad") : badge("OK", "good"),
    muted(`${bytes(new Blob([text]).size)} in ${duration(took)}`),
  );
}

/** @param {import("./routes.js").Route} route */
const keysCard = ({ keys }) =>
  keys.length > 0 &&
  card(
    "Keys of this request",
    table(keys, [
      ["Key", (key) => [code(key.name), " ", key.isRequired && badge("required")], "value"],
      ["Type", (key) => muted(key.type), "wide"],
      ["Meaning", (key) => key.about.split("`").map((part, at) => (at % 2 ? code(part) : part))],
    ]),
  );

/**
 * @param {Map<string, import("./routes.js").Route>} routes
 * @param {string} dbName
 */
function editor(routes, dbName) {
  const [about, help, history] = [h("p", { class: "break muted" }), h("div"), h("div")];
  const answer = h(
    "div",
    { class: "answer" },
    card("Answer", empty("terminal", "Nothing was sent yet", "Press Send, or Ctrl+Enter.")),
  );
  const typed = () => ({ route: route.value.trim(), text: body.value });
  /** The body that was last put in for the user, and may be replaced. */
  let offered = "";
  const describe = () => {
    kept.draft = typed();
    const known = routes.get(kept.draft.route);
    fill(about, known?.summary);
    fill(help, known && keysCard(known));
  };
  const open = (/** @type {Draft} */ draft) => {
    [route.value, body.value, offered] = [draft.route, draft.text, draft.text];
    describe();
  };
  const onRoute = () => {
    const known = routes.get(route.value);
    if (known && body.value === offered)
      open({ route: route.value, text: indent(JSON.stringify(template(known, dbName))) });
    else describe();
  };
  const onkeydown = (/** @type {KeyboardEvent} */ event) =>
    event.key === "Enter" && (event.ctrlKey || event.metaKey) && start.click();
  const route = input({ type: "search", class: "mono", list: "routes", required: true, oninput: onRoute });
  /** @type {HTMLTextAreaElement} */
  const body = textarea("", { class: "request", onkeydown, onchange: describe });
  const start = submit("Send");
  const showHistory = () =>
    fill(
      history,
      kept.history.length > 0 &&
        card(
          "Sent before",
          table(kept.history, [
            ["Route", (it) => button(it.route, () => open(it), "link")],
            [
              "Body",
              (it) => muted(it.text.replace(/(password"\s*:\s*)"(\\.|[^"\\])*"/gi, "$1…").slice(0, 200)),
              "value",
            ],
          ]),
        ),
    );
  const showFailure = (/** @type {unknown} */ error) =>
    fill(answer, card("Answer", h("div", { class: "padded" }, notice(messageOf(error), "bad"))));
  const send = async (/** @type {Draft} */ request) => {
    const others = kept.history.filter((it) => it.route !== request.route || it.text !== request.text);
    kept.history = [request, ...others].slice(0, HISTORY_MAX);
    showHistory();
    start.disabled = true;
    fill(answer, card("Answer", h("div", { class: "skeleton" }, h("i"), h("i"), h("i"))));
    await answerCard(request).then((shown) => fill(answer, shown), showFailure);
    start.disabled = false;
  };
  const run = async () => {
    const request = typed();
    if (!routes.has(request.route)) throw new Error(`There is no route ${request.route}. Choose one from the list.`);
    checked("Body", request.text);
    if (!DESTRUCTIVE.test(request.route)) return send(request);
    ask({
      title: `Send ${request.route}`,
      content: h("p", {}, "This request can remove or overwrite data."),
      action: "Send",
      run: () => send(request),
    });
  };
  const steps = tutorial(dbName).map((step, at) =>
    button(
      `${at + 1}. ${step.title}`,
      () => {
        open({ route: step.route, text: indent(JSON.stringify(step.body)) });
        fill(about, step.about);
      },
      "quiet",
    ),
  );
  open(kept.draft ?? { route: "vectordb/collections/list", text: indent(JSON.stringify({ dbName })) });
  showHistory();
  const names = h(
    "datalist",
    { id: "routes" },
    [...routes.keys()].map((value) => h("option", { value })),
  );
  const form = toolbar(
    () => run().catch(showFailure),
    h("div", { class: "grow" }, labelled("Route", route), names),
    start,
    about,
    h("div", { class: "break" }, labelled("Body", body)),
  );
  return [
    card("Tutorial", h("div", { class: "row steps" }, steps)),
    h(
      "div",
      { class: "columns two" },
      card(
        "Request",
        form,
        button("As curl", () => showCurl(typed()), "quiet"),
      ),
      answer,
    ),
    help,
    history,
  ];
}

/** @type {Page} */
export function requestsPage(query) {
  if (kept.user !== session.user) kept = { user: session.user, history: [] };
  return [
    heading("Requests", "Call any route of the REST API or the administrative API, with your own privileges."),
    load(readRoutes, (routes) => editor(routes, targetOf(query).dbName)),
  ];
}
