// Confirmations for deleting an MQTT session or retained messages.

import { openDialog } from "../components/dialog.js";
import { name } from "../components/text.js";
import { api, send } from "../core/api.js";
import { h } from "../core/dom.js";
import { counted } from "../core/format.js";

/** @import { MqttSession } from "../types.js" */

/**
 * @param {string} vhost
 * @param {MqttSession} session
 */
export function confirmDeleteSession(vhost, { client_id, subscriptions, pending, broker }) {
  const messages = pending === null ? "its pending messages" : counted(pending, "pending message");
  const loss = h("strong", null, `${counted(subscriptions, "subscription")} and ${messages}`);
  const closes = broker !== null && " The client is disconnected, and may start a new session.";
  openDialog({
    title: ["Delete session ", name(client_id), "?"],
    body: () => h("p", null, "This deletes ", loss, ".", closes),
    action: "Delete session",
    danger: true,
    submit: async () => {
      await send("DELETE", api("bellwether", "sessions", vhost, client_id));
      return ["Deleted session ", name(client_id), "."];
    },
  });
}

/**
 * @param {string} vhost
 * @param {string} filter
 */
export function confirmDeleteRetained(vhost, filter) {
  const what = /[+#]/.test(filter) ? "all retained messages that match" : "the retained message of";
  openDialog({
    title: [`Delete ${what} `, name(filter), "?"],
    body: () => h("p", null, "This cannot be undone. Current subscribers are not told."),
    action: "Delete",
    danger: true,
    submit: async () => {
      /** @type {{ deleted: number }} */
      const { deleted } = await send("DELETE", api("bellwether", "retained", vhost, filter));
      return `Deleted ${counted(deleted, "retained message")}.`;
    },
  });
}
