// The dialog that publishes a message.

import { openDialog } from "../components/dialog.js";
import {
  checkbox,
  fields,
  more,
  pairsField,
  read,
  readPairs,
  selectField,
  textField,
} from "../components/fields.js";
import { DEFAULT_EXCHANGE, name } from "../components/text.js";
import { api, send } from "../core/api.js";
import { indentJson } from "../core/format.js";

/** @typedef {{ delay_ms: number } | { due_ms: number }} Schedule */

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
 * The units of a delay, each with its length in milliseconds.
 * @type {[string, string][]}
 */
const UNITS = [
  ["1000", "seconds"],
  ["60000", "minutes"],
  ["3600000", "hours"],
  ["86400000", "days"],
];

/**
 * @param {string} vhost
 * @param {string} exchange Empty for the default exchange.
 * @param {object} [options]
 * @param {string} [options.queue] The queue, if the message goes straight to one.
 * @param {boolean} [options.isDelayed] Whether the exchange is a delayed exchange.
 */
export function openPublish(vhost, exchange, { queue, isDelayed } = {}) {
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
      more("Schedule for later", scheduleFields()),
    ],
    action: "Publish",
    submit: async ({ form }) => {
      const path = api("exchanges", vhost, target, "publish");
      const schedule = readSchedule(form);
      // Without this header the message would wait in its queues, and not in the exchange.
      const headers = isDelayed && schedule ? { "x-delay": delayOf(schedule) } : {};
      /** @type {{ routed: boolean, duplicate?: boolean }} */
      const { routed, duplicate } = await send("POST", path, {
        ...message(form, queue ?? read(form, "routing_key"), headers),
        ...schedule,
      });
      if (!routed) throw new Error("The message reached no queue, so it was not stored.");
      if (duplicate) {
        const others = exchange === "" ? "" : " Other queues that it reached may have stored it.";
        throw new Error(
          `The message was dropped as a duplicate, because an earlier one had the same deduplication key.${others}`,
        );
      }
      return `${schedule ? "Scheduled" : "Published"}. The broker has confirmed the message.`;
    },
  });
}

function scheduleFields() {
  const zone = Intl.DateTimeFormat().resolvedOptions().timeZone;
  return [
    fields(
      textField("Delay", "delay", { type: "number", min: 0, step: "any" }),
      selectField("Unit", "delay_unit", UNITS),
    ),
    textField(
      "Due time",
      "due",
      { type: "datetime-local" },
      `Instead of a delay. In your time zone, ${zone}, and at most ten years ahead.`,
    ),
  ];
}

/**
 * @param {FormData} form
 * @returns {Schedule | null}
 */
function readSchedule(form) {
  const [delay, due] = [read(form, "delay"), read(form, "due")];
  if (delay && due) throw new Error("Give a delay or a due time, not both.");
  if (delay) return { delay_ms: Math.ceil(Number(delay) * Number(read(form, "delay_unit"))) };
  if (!due) return null;
  const due_ms = new Date(due).getTime();
  // An invalid date would be sent as null, and the message would be delivered at once.
  if (!(due_ms > Date.now())) throw new Error("The due time must be in the next ten years.");
  return { due_ms };
}

/** @param {Schedule} schedule */
function delayOf(schedule) {
  return "delay_ms" in schedule ? schedule.delay_ms : schedule.due_ms - Date.now();
}

/** @param {FormData} form */
function guessedType(form) {
  return indentJson(read(form, "payload")) === null ? null : "application/json";
}

/**
 * @param {FormData} form
 * @param {string} routingKey
 * @param {Record<string, unknown>} addedHeaders
 */
function message(form, routingKey, addedHeaders) {
  const headers = { ...readPairs(read(form, "headers")), ...addedHeaders };
  /** @type {Record<string, unknown>} */
  const properties = { delivery_mode: 2, headers };
  for (const [key] of PROPERTIES) {
    const value = read(form, key) || (key === "content_type" && guessedType(form));
    if (value) properties[key] = key === "priority" ? Number(value) : value;
  }
  const payload_encoding = form.has("base64") ? "base64" : "string";
  return { routing_key: routingKey, properties, payload: read(form, "payload"), payload_encoding };
}
