// The dialog that publishes a message.

import { openDialog } from "../components/dialog.js";
import {
  checkbox,
  fields,
  more,
  pairsField,
  read,
  readPairs,
  textField,
} from "../components/fields.js";
import { DEFAULT_EXCHANGE, name } from "../components/text.js";
import { api, send } from "../core/api.js";
import { indentJson } from "../core/format.js";

/** @type {[string, string][]} */
const PROPERTIES = [
  ["content_type", "Content type"],
  ["message_id", "Message id"],
  ["correlation_id", "Correlation id"],
  ["reply_to", "Reply to"],
  ["priority", "Priority"],
  ["expiration", "TTL (ms)"],
];

/**
 * @param {string} vhost
 * @param {string} exchange Empty for the default exchange.
 * @param {string} [queue] The queue, if the message goes straight to one.
 */
export function openPublish(vhost, exchange, queue) {
  const target = exchange || DEFAULT_EXCHANGE;
  openDialog({
    title: ["Publish to ", name(queue ?? target)],
    body: (form) => [
      !queue && textField("Routing key", "routing_key"),
      textField("Body", "payload", { rows: 7 }),
      more(
        "Headers and properties",
        pairsField("Headers", "headers", "region = eu"),
        fields(
          PROPERTIES.map(([key, label]) =>
            textField(label, key, {
              type: ["priority", "expiration"].includes(key) ? "number" : "text",
              placeholder: key === "content_type" && guessedType(form),
            }),
          ),
        ),
        checkbox("The body is in Base64", "base64", false, "for binary data"),
      ),
    ],
    action: "Publish",
    submit: async ({ form }) => {
      const path = api("exchanges", vhost, target, "publish");
      /** @type {{ routed: boolean }} */
      const { routed } = await send(
        "POST",
        path,
        message(form, queue ?? read(form, "routing_key")),
      );
      if (!routed) throw new Error("The message reached no queue, so it was not stored.");
      return "Published. The broker has confirmed the message.";
    },
  });
}

/** @param {FormData} form */
function guessedType(form) {
  return indentJson(read(form, "payload")) === null ? null : "application/json";
}

/**
 * @param {FormData} form
 * @param {string} routingKey
 */
function message(form, routingKey) {
  /** @type {Record<string, unknown>} */
  const properties = { delivery_mode: 2, headers: readPairs(read(form, "headers")) };
  for (const [key] of PROPERTIES) {
    const value = read(form, key) || (key === "content_type" && guessedType(form));
    if (value) properties[key] = key === "priority" ? Number(value) : value;
  }
  const payload_encoding = form.has("base64") ? "base64" : "string";
  return { routing_key: routingKey, properties, payload: read(form, "payload"), payload_encoding };
}
