// Users and their permissions.

import { addButton, button, card, empty, heading } from "../components/blocks.js";
import { actionColumn, localPage, pagedCard, table } from "../components/table.js";
import { badge, chips, code, muted, name } from "../components/text.js";
import { api, get } from "../core/api.js";
import { h } from "../core/dom.js";
import { counted } from "../core/format.js";
import { page } from "../core/page.js";
import { scope } from "../core/router.js";
import { userName } from "../core/session.js";
import { confirmDeleteUser, confirmRevoke, openPermission, openUser } from "../forms/users.js";

/**
 * @import { Column } from "../components/table.js"
 * @import { Permission, User } from "../types.js"
 */

export function usersPage() {
  return page("Users", load, view);
}

/**
 * @param {AbortSignal} signal
 * @returns {Promise<[User[], Permission[]]>}
 */
function load(signal) {
  return Promise.all([
    get(api("users"), signal, { columns: "name,tags" }),
    get(api("permissions"), signal),
  ]);
}

/** @param {[User[], Permission[]]} data */
function view([users, permissions]) {
  const listed = localPage(users, (one) => one.name);
  const names = new Set(listed.items.map((one) => one.name));
  const shown = permissions.filter(
    ({ user, vhost }) => names.has(user) && (scope() ?? vhost) === vhost,
  );
  const grant =
    users.length > 0 &&
    button("Grant permissions", () => openPermission(users.map((one) => one.name)));
  const whenEmpty = empty("user", "No users yet", "Applications and operators log in as users.");
  const none = empty(
    "vhost",
    "No permissions",
    "A user needs permissions in a virtual host to connect to it.",
  );
  return [
    heading("Users", { actions: addButton("New user", () => openUser()) }),
    pagedCard(listed, { noun: "users", whenEmpty }, (rows) => userTable(rows, permissions)),
    card("Permissions", grant, shown.length > 0 ? permissionTable(shown) : none),
  ];
}

/**
 * @param {User[]} users
 * @param {Permission[]} permissions
 */
function userTable(users, permissions) {
  const vhosts = (/** @type {User} */ user) =>
    permissions.filter((one) => one.user === user.name).length;
  return table(users, (one) => [one.name], [
    {
      title: "Name",
      cell: (one) =>
        chips(h("strong", null, name(one.name)), one.name === userName() && badge("you")),
    },
    {
      title: "Tags",
      cell: (one) =>
        one.tags.length > 0 ? chips(one.tags.map((tag) => badge(tag, "accent"))) : muted("None"),
    },
    {
      title: "Access",
      style: "roomy",
      cell: (one) => (vhosts(one) > 0 ? counted(vhosts(one), "virtual host") : muted("None")),
    },
    actionColumn((one) => [
      button("Edit", () => openUser(one), "small"),
      button("Delete", () => confirmDeleteUser(one, vhosts(one)), "small danger"),
    ]),
  ]);
}

/** @param {Permission[]} permissions */
function permissionTable(permissions) {
  /** @type {(title: string, kind: "configure" | "write" | "read") => Column<Permission>} */
  const pattern = (title, kind) => ({
    title,
    style: "roomy",
    cell: (one) => (one[kind] ? code(one[kind]) : muted("Nothing")),
  });
  return table(permissions, (one) => [one.user, one.vhost], [
    { title: "User", cell: (one) => name(one.user) },
    { title: "Virtual host", cell: (one) => name(one.vhost) },
    pattern("Configure", "configure"),
    pattern("Write", "write"),
    pattern("Read", "read"),
    actionColumn((one) => [
      button("Edit", () => openPermission([one.user], one), "small"),
      button("Revoke", () => confirmRevoke(one), "small danger"),
    ]),
  ]);
}
