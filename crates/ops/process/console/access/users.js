// Users, their roles and their passwords.

import { rest, session, setLogin } from "../lib/api.js";
import { ask, attempt, toast } from "../lib/dialogs.js";
import { h } from "../lib/dom.js";
import { later, load } from "../lib/loading.js";
import { refresh } from "../lib/route.js";
import {
  badge,
  button,
  card,
  checkbox,
  code,
  empty,
  heading,
  input,
  labelled,
  muted,
  notice,
  pagedTable,
} from "../lib/widgets.js";

/** @typedef {{name: string}} User */

export const withoutLogins = () =>
  session.user === null &&
  notice(
    [
      "Nobody has to log in here, so everybody may do everything. To change that, set ",
      code("auth.enabled = true"),
      ".",
    ],
    "warn",
  );

const newPassword = () => input({ type: "password", autocomplete: "new-password", required: true });

function create() {
  const [name, password] = [input({ required: true }), newPassword()];
  ask({
    title: "New user",
    content: [labelled("Name", name), labelled("Password", password)],
    action: "Create",
    run: () => rest("users/create", { userName: name.value, password: password.value }).then(refresh),
  });
}

/** @param {string} userName */
function changePassword(userName) {
  const isOwn = userName === session.user;
  const [old, wanted] = [input({ type: "password", autocomplete: "current-password", required: true }), newPassword()];
  ask({
    title: `Change the password of ${userName}`,
    content: [
      isOwn && labelled("Present password", old),
      labelled("New password", wanted, "The user's API keys keep working."),
    ],
    action: "Change",
    run: async () => {
      await rest("users/update_password", { userName, password: old.value, newPassword: wanted.value });
      if (isOwn) setLogin(`${userName}:${wanted.value}`);
      toast(`Changed the password of ${userName}.`);
    },
  });
}

/** @param {User} user */
async function chooseRoles(user) {
  /** @type {string[]} */
  const all = await rest("roles/list");
  const held = await rolesOf(user);
  const roles = all.filter((role) => role !== "public");
  const boxes = roles.map((role) => input({ type: "checkbox", checked: held.includes(role) }));
  ask({
    title: `Roles of ${user.name}`,
    content: roles.map((role, at) => checkbox(role, boxes[at])),
    action: "Save",
    run: async () => {
      for (const [at, roleName] of roles.entries()) {
        if (boxes[at].checked === held.includes(roleName)) continue;
        await rest(boxes[at].checked ? "users/grant_role" : "users/revoke_role", { userName: user.name, roleName });
      }
      refresh();
    },
  });
}

/** @param {string} userName */
function drop(userName) {
  ask({
    title: `Drop the user ${userName}`,
    content: h("p", {}, "The user's password and API keys stop working at once."),
    action: "Drop",
    destroys: userName,
    run: () => rest("users/drop", { userName }).then(refresh),
  });
}

/** @type {(user: User) => Promise<string[]>} */
const rolesOf = ({ name }) => rest("users/describe", { userName: name });

/** @param {User[]} users */
function userTable(users) {
  if (!users.length) return empty("user", "No users", "Create one, and give it a role.");
  /** @type {(user: User) => Child} */
  const actions = (user) => [
    user.name !== "root" && button("Roles", () => attempt(() => chooseRoles(user)), "quiet", `Roles of ${user.name}`),
    button("Password", () => changePassword(user.name), "quiet", `Password of ${user.name}`),
    user.name !== "root" && button("Drop", () => drop(user.name), "quiet danger", `Drop ${user.name}`),
  ];
  const roles = async (/** @type {User} */ user) => {
    const held = await rolesOf(user);
    return held.length ? held.map((role) => badge(role)) : muted(user.name === "root" ? "may do everything" : "none");
  };
  return pagedTable(users, [
    ["Name", (user) => [h("strong", {}, user.name), user.name === session.user && muted(" (you)")]],
    ["Roles", (user) => later(roles(user))],
    ["", actions, "actions"],
  ]);
}

/** @type {Page} */
export function usersPage() {
  const read = async () => (await rest("users/list")).map((/** @type {string} */ name) => ({ name }));
  const { user } = session;
  const own = user !== null && session.sso_name === null && button("Change my password", () => changePassword(user));
  return [
    heading("Users", "Who may log in.", own, button("New user", create, "primary")),
    withoutLogins(),
    card("", load(read, userTable)),
  ];
}
