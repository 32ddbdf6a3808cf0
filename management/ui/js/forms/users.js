// Dialogs for users and their permissions.

import { notice } from "../components/blocks.js";
import { openDialog } from "../components/dialog.js";
import {
  checkbox,
  fields,
  newNameField,
  read,
  selectField,
  textField,
  vhostField,
} from "../components/fields.js";
import { name } from "../components/text.js";
import { ApiError, api, attempt, get, refuseExisting, send } from "../core/api.js";
import { h } from "../core/dom.js";
import { userName, visibleVhosts } from "../core/session.js";
import { ownerWarnings } from "./dependents.js";
import { amount } from "./queues.js";

/** @import { Permission, User } from "../types.js" */

const TAGS = {
  management: "may use this UI in its own virtual hosts",
  policymaker: "may also change their policies",
  monitoring: "may see the whole cluster",
  administrator: "may also manage users, virtual hosts and brokers",
};

/** @param {User} [user] The user to change. */
export function openUser(user) {
  const hint = user && "Leave empty to keep the password. A new one closes the user's connections.";
  openDialog({
    title: user ? ["Edit user ", name(user.name)] : "New user",
    body: () => [
      !user && newNameField(),
      textField(
        "Password",
        "password",
        { type: "password", autocomplete: "new-password", required: !user },
        hint,
      ),
      h(
        "div.field",
        { role: "group", "aria-label": "Tags" },
        h("span.field-label", null, "Tags"),
        Object.entries(TAGS).map(([tag, meaning]) =>
          checkbox(tag, tag, user?.tags.includes(tag), meaning),
        ),
        h("span.hint", null, "Applications need no tag."),
      ),
    ],
    action: "Save user",
    submit: async ({ form }) => {
      const title = user?.name ?? read(form, "name");
      const kept = user?.tags.filter((tag) => !Object.hasOwn(TAGS, tag)) ?? [];
      const tags = [...Object.keys(TAGS).filter((tag) => form.has(tag)), ...kept];
      if (!user) await refuseExisting(api("users", title), "A user with this name already exists.");
      if (user) await refuseChangedTags(user);
      // The user may have been deleted since this dialog was opened.
      await send("PUT", api("users", title) + (user ? "?must_exist=true" : ""), {
        tags,
        password: read(form, "password") || undefined,
      });
      return ["Saved user ", name(title), "."];
    },
  });
}

/**
 * A dialog that was left open must not give back a tag that somebody has taken away meanwhile.
 * @param {User} user
 */
async function refuseChangedTags(user) {
  /** @type {User | ApiError} */
  const current = await attempt(get(api("users", user.name)));
  // Saving reports that the user is gone.
  if (current instanceof ApiError) return;
  if (String(current.tags.toSorted()) !== String(user.tags.toSorted()))
    throw new Error("This user's tags have changed since you opened the dialog. Open it again.");
}

/**
 * A dialog that was left open must not give back what somebody has revoked meanwhile.
 * @param {Permission} permission
 */
async function refuseChangedPermission({ vhost, user, configure, write, read: readable }) {
  /** @type {Permission | ApiError} */
  const current = await attempt(get(api("permissions", vhost, user)));
  if (current instanceof ApiError) {
    if (current.status !== 404) throw current;
    throw new Error("These permissions were revoked since you opened the dialog.");
  }
  if (current.configure !== configure || current.write !== write || current.read !== readable)
    throw new Error("These permissions have changed since you opened the dialog. Open it again.");
}

/**
 * @param {User} user
 * @param {number} vhosts
 */
export function confirmDeleteUser(user, vhosts) {
  openDialog({
    title: ["Delete user ", name(user.name), "?"],
    body: () => [
      h(
        "p",
        null,
        "This closes the user's connections, and deletes its password and its permissions in ",
        amount(vhosts, "virtual host"),
        ".",
      ),
      user.name === userName() && notice("warning", "You are logged in as this user."),
    ],
    warnings: () => ownerWarnings(user.name),
    action: "Delete user",
    danger: true,
    submit: async () => {
      await send("DELETE", api("users", user.name));
      return ["Deleted user ", name(user.name), "."];
    },
  });
}

/**
 * @param {string[]} users
 * @param {Permission} [permission] The permissions to change.
 */
export function openPermission(users, permission) {
  openDialog({
    title: permission
      ? ["Permissions of ", name(permission.user), " in ", name(permission.vhost)]
      : "Grant permissions",
    body: () => [
      !permission && fields(selectField("User", "user", users), vhostField(visibleVhosts())),
      h(
        "p.muted",
        null,
        "Each is a regular expression that matches any part of a name, unless it has ^ and $. An empty one permits nothing.",
      ),
      textField(
        "Configure",
        "configure",
        { current: permission?.configure ?? ".*" },
        "Declare and delete queues and exchanges.",
      ),
      textField(
        "Write",
        "write",
        { current: permission?.write ?? ".*" },
        "Publish, and bind queues.",
      ),
      textField(
        "Read",
        "read",
        { current: permission?.read ?? ".*" },
        "Consume, browse and purge, and bind to exchanges.",
      ),
    ],
    action: "Save permissions",
    submit: async ({ form }) => {
      const user = permission?.user ?? read(form, "user");
      const path = api("permissions", permission?.vhost ?? read(form, "vhost"), user);
      if (!permission)
        await refuseExisting(path, "This user already has permissions there. Edit them instead.");
      if (permission) await refuseChangedPermission(permission);
      await send("PUT", path, {
        configure: read(form, "configure"),
        write: read(form, "write"),
        read: read(form, "read"),
      });
      return ["Saved the permissions of ", name(user), "."];
    },
  });
}

/** @param {Permission} permission */
export function confirmRevoke({ user, vhost }) {
  openDialog({
    title: "Revoke these permissions?",
    body: () =>
      h(
        "p",
        null,
        h("strong", null, name(user)),
        " loses all access to virtual host ",
        h("strong", null, name(vhost)),
        ", on open connections too.",
      ),
    warnings: () => ownerWarnings(user, vhost),
    action: "Revoke",
    danger: true,
    submit: async () => {
      await send("DELETE", api("permissions", vhost, user));
      return ["Revoked the permissions of ", name(user), "."];
    },
  });
}
