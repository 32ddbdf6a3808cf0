// Dialogs that declare, purge and delete a queue.

import { acceptsDeadLetterTarget } from "../components/dead-letters.js";
import { openDialog } from "../components/dialog.js";
import {
  checkbox,
  fields,
  more,
  newNameField,
  pairsField,
  read,
  readPairs,
  selectField,
  textField,
  vhostField,
} from "../components/fields.js";
import { name } from "../components/text.js";
import { api, refuseExisting, send } from "../core/api.js";
import { h } from "../core/dom.js";
import { counted } from "../core/format.js";
import { navigate } from "../core/router.js";
import { permittedVhosts } from "../core/session.js";
import { deduplicationFields, readDeduplication } from "./deduplication.js";
import { queueWarnings } from "./dependents.js";

/**
 * @import { Figure } from "../core/format.js"
 * @import { Arguments, Queue } from "../types.js"
 */

/**
 * The options that both queues and policies have: each one's policy key, label and type.
 * @type {[string, string, "number" | "text"][]}
 */
export const OPTIONS = [
  ["message-ttl", "Message TTL (ms)", "number"],
  ["max-length", "Maximum messages", "number"],
  ["max-length-bytes", "Maximum bytes", "number"],
  ["overflow", "When full", "text"],
  ["dead-letter-exchange", "Dead-letter exchange", "text"],
  ["dead-letter-routing-key", "Dead-letter routing key", "text"],
  ["dead-letter-strategy", "Dead letters without a route", "text"],
  ["delivery-limit", "Delivery limit", "number"],
  ["consumer-timeout", "Consumer timeout (ms)", "number"],
  ["expires", "Delete if unused for (ms)", "number"],
  ["delayed-retry-min", "First retry delay (ms)", "number"],
  ["delayed-retry-max", "Longest retry delay (ms)", "number"],
  ["delayed-retry-type", "Delayed requeues", "text"],
  ["delayed-retry-factor", "Backoff factor", "number"],
  ["delayed-retry-jitter", "Jitter (0 to 1)", "number"],
];

/** @type {Record<string, [string, string][]>} */
const CHOICES = {
  overflow: [
    ["drop-head", "Drop the oldest"],
    ["reject-publish", "Refuse new messages"],
    ["reject-publish-dlx", "Refuse and dead-letter new messages"],
  ],
  "dead-letter-strategy": [
    ["at-least-once", "Wait for a route"],
    ["at-most-once", "Are dropped"],
  ],
  "delayed-retry-type": [
    ["all", "All"],
    ["failed", "Failed messages"],
    ["returned", "Returned messages"],
    ["disabled", "None"],
  ],
};

const FRACTIONAL = ["delayed-retry-factor", "delayed-retry-jitter"];

/**
 * A delivery limit of -1 means none.
 * @param {string} key
 */
function lowest(key) {
  return key === "delivery-limit" ? -1 : 0;
}

/**
 * @param {Arguments} [values]
 * @param {typeof OPTIONS} [options]
 */
export function optionFields(values = {}, options = OPTIONS) {
  return fields(
    options.map(([key, label, type]) => {
      const current = String(values[key] ?? "");
      const choices = CHOICES[key];
      if (choices) return selectField(label, key, [["", "Default"], ...choices], current);
      const step = FRACTIONAL.includes(key) && "any";
      return textField(label, key, { type, min: type === "number" && lowest(key), step, current });
    }),
  );
}

/**
 * @param {FormData} form
 * @param {string} prefix
 * @param {Arguments} [current] The values that the form began with.
 * @returns {Arguments}
 */
export function readOptions(form, prefix, current = {}) {
  // A routing key without an exchange addresses a queue through the default exchange.
  const isSet = (/** @type {string} */ key) =>
    read(form, key) !== "" ||
    (key === "dead-letter-exchange" && read(form, "dead-letter-routing-key") !== "");
  const set = OPTIONS.filter(([key]) => isSet(key));
  const options = Object.fromEntries(
    set.map(([key, , type]) => [
      prefix + key,
      type === "number" ? Number(read(form, key)) : read(form, key),
    ]),
  );
  // A first delay alone has no effect. A new one gets the CLI's backoff, and one that has lost its
  // factor grows linearly.
  if (
    isSet("delayed-retry-min") &&
    !isSet("delayed-retry-type") &&
    !isSet("delayed-retry-factor")
  ) {
    if (!("delayed-retry-min" in current)) options[`${prefix}delayed-retry-factor`] = 2;
    else if ("delayed-retry-factor" in current) options[`${prefix}delayed-retry-type`] = "all";
  }
  return options;
}

export function openNewQueue() {
  openDialog({
    title: "New queue",
    body: (form) => [
      newNameField(),
      vhostField(permittedVhosts("configure")),
      groupFields(form),
      deduplicationFields(form),
      more(
        "Limits, dead letters and other options",
        selectField("Type", "type", [["", "Default"], "classic", "quorum", "stream"]),
        read(form, "type") === "stream" && textField("Maximum age, such as 7D", "max_age"),
        optionFields(),
        checkbox("Single active consumer", "single", false, "the others wait their turn"),
        pairsField("Other arguments", "arguments", "x-max-priority = 5"),
      ),
    ],
    action: "Create queue",
    submit: async ({ form }) => {
      const [vhost, queue] = [read(form, "vhost"), read(form, "name")];
      const single = form.has("single") && { "x-single-active-consumer": true };
      const type = read(form, "type") !== "" && { "x-queue-type": read(form, "type") };
      const age = read(form, "max_age") !== "" && { "x-max-age": read(form, "max_age") };
      const others = readPairs(read(form, "arguments"));
      /** @type {Arguments} */
      const all = {
        ...readOptions(form, "x-"),
        ...single,
        ...type,
        ...age,
        ...readGrouping(form),
        ...readDeduplication(form, "x-"),
        ...others,
      };
      const path = api("queues", vhost, queue);
      // A second declaration succeeds without applying the options that it does not compare.
      await refuseExisting(`${path}?allow_unknown=true`, "A queue with this name already exists.");
      const options = Object.entries(all).map(([key, value]) => [key.replace(/^x-/, ""), value]);
      if (!(await acceptsDeadLetterTarget(vhost, Object.fromEntries(options)))) return false;
      await send("PUT", path, { durable: true, arguments: all });
      navigate(["queues", vhost, queue]);
      return ["Queue ", name(queue), " is ready."];
    },
  });
}

/** @param {FormData} form */
function groupFields(form) {
  const source = read(form, "group_by");
  /** @type {[string, string][]} */
  const choices = [
    ["", "No groups"],
    ["routing-key", "Routing key"],
    ["header", "A header"],
    ["group-id", "AMQP 1.0 group-id"],
  ];
  const hint = source && "Messages with the same value are delivered one at a time, in order.";
  return fields(
    selectField("Group by", "group_by", choices, null, hint),
    source === "header" && textField("Header name", "group_header", { required: true }),
  );
}

/** @param {FormData} form */
function readGrouping(form) {
  const source = read(form, "group_by");
  if (source === "") return {};
  return { "x-group-by": source === "header" ? `header:${read(form, "group_header")}` : source };
}

/**
 * @param {Figure} number
 * @param {string} noun
 */
export function amount(number, noun) {
  return h(
    "strong",
    null,
    typeof number === "number" ? counted(number, noun) : `an unknown number of ${noun}s`,
  );
}

/** @param {Queue} queue */
export function confirmPurge(queue) {
  openDialog({
    title: ["Purge ", name(queue.name), "?"],
    body: () =>
      h(
        "p",
        null,
        "This permanently removes ",
        amount(queue.messages_ready, "ready message"),
        queue.messages_delayed ? [", ", amount(queue.messages_delayed, "delayed message")] : null,
        ", and any that arrive before you confirm. Messages that consumers hold stay.",
      ),
    action: "Purge messages",
    danger: true,
    submit: async () => {
      await send("DELETE", api("queues", queue.vhost, queue.name, "contents"));
      return ["Purged ", name(queue.name), "."];
    },
  });
}

/**
 * The messages other than kept ones, if their number is known.
 * @param {import("../types.js").Lengths} lengths
 */
export function storedMessages({ messages, messages_delayed, messages_retained }) {
  if (typeof messages !== "number") return null;
  return messages + (messages_delayed ?? 0) + (messages_retained ?? 0);
}

/**
 * All the messages that a queue's deletion removes, if their number is known.
 * @param {Queue} queue
 */
export function deletedMessages(queue) {
  const stored = storedMessages(queue);
  return stored === null ? null : stored + (queue.kept?.messages ?? 0) + (queue.messages_dlx ?? 0);
}

/** @param {Queue} queue */
export function confirmDeleteQueue(queue) {
  // If the user was told that nothing would be lost, the broker makes sure of it.
  const guard = deletedMessages(queue) === 0 ? "?if-empty=true" : "";
  openDialog({
    title: ["Delete queue ", name(queue.name), "?"],
    body: () =>
      h(
        "p",
        null,
        "This permanently deletes the queue in virtual host ",
        name(queue.vhost),
        queue.kept ? " with its bindings, " : " with its bindings and ",
        amount(storedMessages(queue), "message"),
        queue.kept ? [" and ", amount(queue.kept.messages, "kept message")] : null,
        ", and cancels ",
        amount(queue.consumers, "consumer"),
        ".",
      ),
    warnings: () => queueWarnings([queue]),
    action: "Delete queue",
    danger: true,
    submit: async () => {
      await send("DELETE", api("queues", queue.vhost, queue.name) + guard);
      navigate(["queues"]);
      return ["Deleted queue ", name(queue.name), "."];
    },
  });
}
