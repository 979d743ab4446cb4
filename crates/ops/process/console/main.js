// The frame of the console: login, navigation, theme, and the state of the connection.

import { keysPage } from "./access/keys.js";
import { rolesPage } from "./access/roles.js";
import { beginSso, endSso, offersSso, resumeSso } from "./access/sso.js";
import { usersPage } from "./access/users.js";
import { activityPage } from "./cluster/activity.js";
import { jobsPage } from "./cluster/jobs.js";
import { nodesPage } from "./cluster/nodes.js";
import { collectionPage } from "./data/collection.js";
import { collectionsPage } from "./data/collections.js";
import { uploadPage } from "./data/upload.js";
import { connection, Failure, openSession, pause, session, setLogin } from "./lib/api.js";
import { toasts } from "./lib/dialogs.js";
import { fill, h, icon } from "./lib/dom.js";
import { messageOf } from "./lib/loading.js";
import { current, href } from "./lib/route.js";
import { button, card, empty, input, labelled, muted, notice, submit, toolbar } from "./lib/widgets.js";
import { backupsPage } from "./recovery/backups.js";
import { protectionPage } from "./recovery/protection.js";
import { regionsPage } from "./recovery/regions.js";
import { timelinePage } from "./recovery/timeline.js";
import { requestsPage } from "./requests/editor.js";

/** @type {Record<string, [address: string, title: string, icon: import("./lib/dom.js").Icon, page: Page][]>} */
const SECTIONS = {
  Data: [
    ["collections", "Collections", "collections", collectionsPage],
    ["import", "Import", "upload", uploadPage],
    ["requests", "Requests", "terminal", requestsPage],
  ],
  Cluster: [
    ["nodes", "Nodes", "nodes", nodesPage],
    ["activity", "Activity", "activity", activityPage],
    ["jobs", "Jobs", "jobs", jobsPage],
  ],
  Recovery: [
    ["protection", "Protection", "shield", protectionPage],
    ["timeline", "Timeline", "history", timelinePage],
    ["backups", "Backups", "archive", backupsPage],
    ["regions", "Regions", "globe", regionsPage],
  ],
  Access: [
    ["users", "Users", "user", usersPage],
    ["roles", "Roles", "lock", rolesPage],
    ["keys", "API keys", "key", keysPage],
  ],
};
const THEME = "holdfast.theme";
const RETRY_MS = 2000;

const main = h("main", { tabindex: -1 });
const links = h("nav", { "aria-label": "Pages" });
const outage = h("p", { class: "outage", role: "alert", hidden: true }, "The server does not answer. Trying again…");
const logo = () => h("img", { src: "logo.svg", alt: "", width: 28, height: 28 });

function toggleTheme() {
  const { dataset } = document.documentElement;
  const isDark = dataset.theme ? dataset.theme === "dark" : matchMedia("(prefers-color-scheme: dark)").matches;
  dataset.theme = isDark ? "light" : "dark";
  localStorage.setItem(THEME, dataset.theme);
}

function logOut() {
  endSso();
  setLogin(null);
  location.replace(location.pathname);
}

/**
 * Whether a page has anything for this user. The others stay in the menu, greyed, and say what they need.
 * @param {string} page
 */
function isAllowed(page) {
  if (session.is_admin) return true;
  if (page === "timeline") return session.recovers.length > 0;
  if (page === "users" || page === "roles") return session.sees_roles;
  return ["collections", "import", "requests", "activity", "keys"].includes(page);
}

function showPage() {
  if (!main.isConnected) return;
  const { page, query } = current();
  const active = page === "collection" ? "collections" : page;
  const sections = Object.entries(SECTIONS).map(([section, pages]) => [
    h("p", {}, section),
    pages.map(([address, title, symbol]) =>
      h(
        "a",
        { href: href(address), class: !isAllowed(address) && "locked", "aria-current": address === active && "page" },
        icon(symbol),
        title,
      ),
    ),
  ]);
  fill(links, sections);
  document.querySelector("[aria-expanded]")?.setAttribute("aria-expanded", "false");
  const found = Object.values(SECTIONS)
    .flat()
    .find(([address]) => address === active);
  document.title = `${query.get("name") || found?.[1] || "Not found"} · Holdfast`;
  const show = page === "collection" ? collectionPage : found?.[3];
  fill(main, show ? show(query) : card("", empty("search", "There is no such page", "Choose one from the menu.")));
}

function showConsole() {
  const menu = h(
    "button",
    { type: "button", class: "quiet menu", "aria-label": "Menu", "aria-expanded": "false" },
    icon("menu"),
  );
  menu.addEventListener("click", () => menu.setAttribute("aria-expanded", String(menu.ariaExpanded !== "true")));
  const side = h(
    "aside",
    {},
    h("header", {}, h("a", { href: href("collections") }, logo(), "Holdfast"), menu),
    links,
    h(
      "footer",
      {},
      h("strong", { title: session.user }, session.sso_name ?? session.user ?? "No login"),
      session.user !== null && button("Log out", logOut, "quiet"),
      h(
        "button",
        { type: "button", class: "quiet", "aria-label": "Light or dark", onclick: toggleTheme },
        icon("theme"),
      ),
      muted(`Version ${session.version}`),
    ),
  );
  const skip = button("Skip to the page", () => main.focus(), "skip");
  fill(document.body, skip, side, h("div", { class: "content" }, outage, main), toasts);
  showPage();
}

/** @param {Child[]} content */
function showAlone(...content) {
  fill(document.body, h("main", { class: "alone" }, card("", [h("h1", {}, logo(), "Holdfast"), content])));
}

/** @param {unknown} [refusal] why the last attempt has failed */
async function showLogin(refusal) {
  endSso();
  main.remove();
  const hasSso = await offersSso();
  const user = input({ autocomplete: "username" });
  const secret = input({ type: "password", autocomplete: "current-password", required: true });
  const outcome = h("div");
  const showError = (/** @type {unknown} */ error) => fill(outcome, notice(messageOf(error), "bad"));
  if (refusal) showError(refusal);
  const logIn = async () => {
    setLogin(user.value ? `${user.value}:${secret.value}` : secret.value);
    try {
      await openSession();
      showConsole();
    } catch (error) {
      setLogin(null);
      showError(error);
    }
  };
  const hint = "For an API key, leave the user empty.";
  const fields = [labelled("User", user), labelled("Password or API key", secret, hint)];
  const sso = hasSso && button("Log in with single sign-on", () => beginSso().catch(showError));
  showAlone(toolbar(logIn, fields, outcome, submit("Log in"), sso));
  user.focus();
}

async function start() {
  try {
    await openSession();
    showConsole();
  } catch (error) {
    const kind = error instanceof Failure ? error.kind : "other";
    if (kind === "unauthenticated") return showLogin();
    showAlone(empty("alert", "The console is not available", messageOf(error)));
    if (kind !== "denied") setTimeout(start, RETRY_MS);
  }
}

connection.addEventListener("unauthenticated", () => {
  // The password was changed, or the key or token has expired.
  setLogin(null);
  if (main.isConnected) showLogin();
});

connection.addEventListener("unreachable", async () => {
  if (!outage.hidden || !main.isConnected) return;
  outage.hidden = false;
  for (let isBack = false; !isBack && main.isConnected;) {
    await pause(RETRY_MS);
    isBack = await openSession().then(
      () => true,
      () => false,
    );
  }
  outage.hidden = true;
  connection.dispatchEvent(new Event("reachable"));
});

addEventListener("hashchange", () => {
  showPage();
  main.focus({ preventScroll: true });
  scrollTo(0, 0);
});

addEventListener("keydown", (event) => {
  const isTyping = event.target instanceof Element && event.target.matches("input, textarea, select");
  const field = main.querySelector("input[type=search]");
  if (event.key !== "/" || isTyping || !(field instanceof HTMLElement)) return;
  event.preventDefault();
  field.focus();
});

document.documentElement.dataset.theme = localStorage.getItem(THEME) ?? "";
resumeSso().then(start, showLogin);
