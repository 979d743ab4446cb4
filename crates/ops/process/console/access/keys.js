// The keys that programs use instead of a password.

import { admin, now, session } from "../lib/api.js";
import { ask, inform } from "../lib/dialogs.js";
import { h } from "../lib/dom.js";
import { load } from "../lib/loading.js";
import { refresh } from "../lib/route.js";
import { badge, button, card, code, empty, heading, input, labelled, pagedTable, time } from "../lib/widgets.js";

function create() {
  const description = input();
  const user = input({ required: true, value: session.user });
  const days = input({ type: "number", min: 1, max: 3660, value: 90, required: true });
  ask({
    title: "New API key",
    content: [
      labelled("What it is for", description),
      session.is_admin && labelled("User", user),
      labelled("Expires after days", days),
    ],
    action: "Create",
    run: async () => {
      const { key } = await admin("api-keys/create", {
        user: user.value,
        description: description.value,
        expires_in: `${days.value}days`,
      });
      const shown = input({ readonly: true, value: key, class: "mono" });
      inform(
        "Copy the key now",
        labelled("API key", shown, "It is shown only this once. Clients send it as their token."),
      ).addEventListener("close", refresh);
      shown.focus();
      shown.select();
    },
  });
}

/** @param {Row} key */
function drop({ id, user }) {
  ask({
    title: `Drop a key of ${user}`,
    content: h("p", {}, "Programs that use it fail with their next call."),
    action: "Drop",
    destroys: id,
    run: () => admin("api-keys/drop", { id }).then(refresh),
  });
}

/** @param {Row[]} keys */
function keyTable(keys) {
  if (!keys.length) return empty("key", "No API keys", "Create one for each program, so that it can be dropped alone.");
  return pagedTable(keys, [
    ["Id", (key) => code(key.id)],
    ["User", (key) => key.user],
    ["For", (key) => key.description],
    ["Expires", (key) => [time(key.expires), " ", key.expires < now() && badge("expired", "bad")]],
    ["", (key) => button("Drop", () => drop(key), "quiet danger", `Drop ${key.id}`), "actions"],
  ]);
}

/** @type {Page} */
export function keysPage() {
  const hasLogins = session.user !== null;
  const content = hasLogins
    ? load(() => admin("api-keys/list"), keyTable)
    : empty("key", "Nobody has to log in here", [
        "To use keys, start the server with ",
        code("auth.enabled = true"),
        ".",
      ]);
  return [
    heading(
      "API keys",
      "Logins for programs, with the privileges of their user. Creating one takes a login with a password.",
      hasLogins && session.sso_name === null && button("New API key", create, "primary"),
    ),
    card("", content),
  ];
}
