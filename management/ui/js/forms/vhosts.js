// Dialogs that create and delete a virtual host.

import { openDialog } from "../components/dialog.js";
import { newNameField, read, textField } from "../components/fields.js";
import { name } from "../components/text.js";
import { api, refuseExisting, send } from "../core/api.js";
import { h } from "../core/dom.js";
import { scope, setQuery } from "../core/router.js";
import { amount, storedMessages } from "./queues.js";

/** @import { VirtualHost } from "../types.js" */

export function openNewVhost() {
  openDialog({
    title: "New virtual host",
    body: () => [newNameField(), textField("Description", "description")],
    action: "Create virtual host",
    submit: async ({ form }) => {
      const path = api("vhosts", read(form, "name"));
      await refuseExisting(path, "A virtual host with this name already exists.");
      await send("PUT", path, { description: read(form, "description") });
      return ["Virtual host ", name(read(form, "name")), " is ready."];
    },
  });
}

/** @param {VirtualHost} vhost */
export function confirmDeleteVhost(vhost) {
  const messages = vhost.queues_unknown ? null : storedMessages(vhost);
  openDialog({
    title: ["Delete virtual host ", name(vhost.name), "?"],
    body: () => [
      h(
        "p",
        null,
        "This permanently deletes its ",
        amount(vhost.object_totals?.queues, "queue"),
        " with ",
        amount(messages, "message"),
        ", any kept messages, and its exchanges, policies, permissions, MQTT sessions and retained messages. Its connections are closed.",
      ),
      textField("Type its name to confirm", "name", { required: true }),
    ],
    action: "Delete virtual host",
    danger: true,
    submit: async ({ form }) => {
      if (read(form, "name") !== vhost.name)
        throw new Error("That is not the name of this virtual host.");
      await send("DELETE", api("vhosts", vhost.name));
      if (scope() === vhost.name) setQuery({ vhost: null });
      return ["Deleted virtual host ", name(vhost.name), "."];
    },
  });
}
