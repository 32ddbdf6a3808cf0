// Dialogs that cancel scheduled messages, or release them early.

import { openDialog } from "../components/dialog.js";
import { read, textField } from "../components/fields.js";
import { name } from "../components/text.js";
import { api, send } from "../core/api.js";
import { h } from "../core/dom.js";
import { counted, dateTime } from "../core/format.js";
import { amount } from "./queues.js";

/**
 * @import { Child } from "../core/dom.js"
 * @import { Chosen, Holder, Queue, ScheduledMessage } from "../types.js"
 * @typedef {keyof typeof CHANGES} Change
 * @typedef {{ message_id: string } | { offsets: number[], queue_id: string } | { all: true }} Selection
 */

// A dialog's own Cancel button closes it, so the dialogs that cancel messages say "Remove".
const CHANGES = {
  cancel: { verb: "Remove", effect: "permanently removes", done: "Cancelled" },
  release: { verb: "Release", effect: "ends the delay of", done: "Released" },
};

/**
 * @param {Holder} holder
 * @param {Change} change
 * @param {ScheduledMessage} message
 * @param {string} queue_id In a queue that was declared again, the offset names another message.
 */
export function confirmOne(holder, change, { offset, message_id, due_ms }, queue_id) {
  const what = [
    "message ",
    h("strong", null, message_id === null ? `#${offset}` : name(message_id)),
    `, which is due on ${dateTime(due_ms)}`,
  ];
  confirm(holder, change, "this message", what, { offsets: [offset], queue_id });
}

/**
 * @param {Holder} holder
 * @param {Change} change
 * @param {number} total
 */
export function confirmAll(holder, change, total) {
  const what = [amount(total, "scheduled message"), ", and any that arrive before you confirm"];
  const endsRetries = change === "release" && holder.kind === "queues";
  if (endsRetries) what.push(". Every message that waits for a retry becomes ready too");
  const subject = endsRetries ? "all delayed messages" : "all scheduled messages";
  confirm(holder, change, subject, what, { all: true });
}

/**
 * Releases browsed messages that are scheduled or wait for a retry.
 * @param {Queue} queue
 * @param {Chosen} chosen
 */
export function confirmRelease({ vhost, name }, { basis, messages }) {
  const offsets = messages.map(({ offset }) => offset);
  const [queue_id = ""] = basis.split(".");
  const what = counted(offsets.length, "message");
  confirm({ kind: "queues", vhost, name }, "release", what, what, { offsets, queue_id });
}

/** @param {Holder} holder */
export function openCancelById(holder) {
  const hint = "Permanently removes every scheduled message with this id. Reads the whole queue.";
  openDialog({
    title: "Remove by message id",
    body: () => textField("Message id", "message_id", { required: true }, hint),
    action: "Remove",
    danger: true,
    submit: ({ form }) => apply(holder, "cancel", { message_id: read(form, "message_id") }),
  });
}

/**
 * @param {Holder} holder
 * @param {Change} change
 * @param {string} subject
 * @param {Child} what
 * @param {Selection} selection
 */
function confirm(holder, change, subject, what, selection) {
  const { verb, effect } = CHANGES[change];
  openDialog({
    title: [`${verb} ${subject} of `, name(holder.name), "?"],
    body: () => h("p", null, `This ${effect} `, what, "."),
    action: verb,
    danger: change === "cancel" || "all" in selection,
    submit: () => apply(holder, change, selection),
  });
}

/**
 * @param {Holder} holder
 * @param {Change} change
 * @param {Selection} selection
 */
async function apply({ kind, vhost, name }, change, selection) {
  const path = api("bellwether", kind, vhost, name, "scheduled", change);
  /** @type {{ cancelled: number } | { released: number }} */
  const answer = await send("POST", path, selection);
  const changed = "cancelled" in answer ? answer.cancelled : answer.released;
  if (changed === 0) throw new Error("No scheduled message matches. It may already be due.");
  return `${CHANGES[change].done} ${counted(changed, "message")}.`;
}
