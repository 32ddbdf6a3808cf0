// Dialogs that set and remove a limit of a virtual host or a user.

import { confirmWarnings, openDialog } from "../components/dialog.js";
import { fields, read, selectField, textField, vhostChoices } from "../components/fields.js";
import { name } from "../components/text.js";
import { api, get, send } from "../core/api.js";
import { h } from "../core/dom.js";
import { count } from "../core/format.js";
import { scope } from "../core/router.js";
import { visibleVhosts } from "../core/session.js";

/** @import { Limit } from "../types.js" */

export const KINDS = {
  vhost: {
    noun: "virtual host",
    route: "vhost-limits",
    keys: ["max-connections", "max-queues", "max-bytes"],
  },
  user: { noun: "user", route: "user-limits", keys: ["max-connections", "max-channels"] },
};

/**
 * @param {Limit["kind"]} kind
 * @param {Limit} [limit] The limit to change.
 */
export function openLimit(kind, limit) {
  const { noun, route, keys } = KINDS[kind];
  const maximum = { type: "number", min: 0, required: true, current: String(limit?.value ?? "") };
  openDialog({
    title: limit ? [`Edit ${limit.key} of `, name(limit.owner)] : `Limit a ${noun}`,
    body: () => [
      !limit && fields(ownerField(kind), selectField("Limit", "key", keys)),
      textField("Maximum", "value", maximum, "0 allows none. max-bytes is in bytes."),
    ],
    action: "Save limit",
    submit: async ({ form }) => {
      const owner = limit?.owner ?? read(form, "owner");
      const key = limit?.key ?? read(form, "key");
      const value = Number(read(form, "value"));
      if (!limit && !(await mayReplace({ kind, owner, key, value }))) return false;
      await send("PUT", api(route, owner, key), { value });
      return [`Saved ${key} of `, name(owner), "."];
    },
  });
}

/**
 * Asks first if a new limit would replace another value.
 * @param {Omit<Limit, "used">} limit
 */
async function mayReplace({ kind, owner, key, value }) {
  /** @type {{ kind: string, name: string, limit: string, value: number }[]} */
  const all = await get(api("bellwether", "limits"));
  const old = all.find((one) => one.kind === kind && one.name === owner && one.limit === key);
  if (!old || old.value === value) return true;
  const warning = `This limit is already set to ${count(old.value)}. Saving changes it to ${count(value)}.`;
  return confirmWarnings([`Replace ${key} of `, name(owner), "?"], [warning], "Replace limit");
}

/** @param {Limit["kind"]} kind */
function ownerField(kind) {
  if (kind === "user") return textField("User", "owner", { required: true });
  return selectField("Virtual host", "owner", vhostChoices(visibleVhosts()), scope());
}

/** @param {Limit} limit */
export function confirmRemoveLimit({ kind, owner, key }) {
  openDialog({
    title: [`Remove ${key} of `, name(owner), "?"],
    body: () => [h("p", null, "The limits of the brokers and the cluster still apply.")],
    action: "Remove limit",
    danger: true,
    submit: async () => {
      await send("DELETE", api(KINDS[kind].route, owner, key));
      return [`Removed ${key} of `, name(owner), "."];
    },
  });
}
