// One stored message: its line in a list, its body, and its properties.

import { h } from "../core/dom.js";
import { age, bytes, count, dateTime, hexDump, indentJson, plain } from "../core/format.js";
import { facts, segments } from "./blocks.js";
import { icon } from "./icons.js";
import { stateBadge, stateFacts } from "./message-state.js";
import { badge, chips, code, exchangeLink, muted, name, queueLink } from "./text.js";

/**
 * @import { Child } from "../core/dom.js"
 * @import { Message, Queue } from "../types.js"
 */

const PREVIEW_LETTERS = 200;
const PREVIEWED_MAX = 5;

/**
 * The first of the messages that a dialog is about.
 * @param {Message[]} messages
 */
export function previewList(messages) {
  const rest = messages.length - PREVIEWED_MAX;
  return h(
    "ul.body",
    null,
    messages
      .slice(0, PREVIEWED_MAX)
      .map((one) => h("li.preview", null, muted(`#${one.offset} `), preview(one))),
    rest > 0 && h("li.muted", null, `and ${count(rest)} more`),
  );
}

/**
 * A consumer's own text, or the lack of one.
 * @param {string | null} reason
 */
export function failureReason(reason) {
  return reason ? h("span.reason", null, name(reason)) : muted("No reason given");
}

/** @param {Message} message */
function preview(message) {
  const text = message.body_decoded ?? message.body_text ?? message.body_hex ?? "";
  return text.slice(0, PREVIEW_LETTERS) || muted("empty");
}

/**
 * @param {Message} message
 * @param {Child} checkbox
 */
export function summary(message, checkbox) {
  return h(
    "summary",
    null,
    checkbox,
    icon("chevron"),
    muted(`#${message.offset}`),
    h(
      "span.preview",
      null,
      preview(message),
      message.failure_reason &&
        h("span.preview.failure", null, "Failed: ", name(message.failure_reason)),
    ),
    chips(
      stateBadge(message),
      message.death && badge(message.death.reason, "warning"),
      message.redelivered && badge("redelivered"),
    ),
    h("span.muted.number.roomy", null, bytes(message.bytes)),
    h("span.muted.number.roomy", null, `${age(message.time_ms)} ago`),
  );
}

/**
 * @param {Message} message
 * @param {string} chosen
 * @param {(format: string) => void} choose
 */
export function body(
  { body_text, body_hex, body_decoded, truncated, bytes: size },
  chosen,
  choose,
) {
  const encoded = () =>
    Array.from(new TextEncoder().encode(body_text), (byte) => byte.toString(16).padStart(2, "0"));
  const json = body_text === undefined ? null : indentJson(body_text);
  /** @type {Record<string, () => string>} */
  const formats = {};
  if (body_decoded) formats.MessagePack = () => indentJson(body_decoded) ?? body_decoded;
  if (json) formats.JSON = () => json;
  if (body_text !== undefined) formats.Text = () => body_text;
  formats.Hex = () => hexDump(body_hex ?? encoded().join(""));
  const format = chosen || (Object.keys(formats)[0] ?? "");
  return h(
    "div.stack",
    null,
    h(
      "div.row",
      null,
      segments("Body format", Object.keys(formats), format, choose),
      truncated && muted(`The first 32 KiB of ${bytes(size)}`),
    ),
    h("pre.body", { tabindex: 0, class: format === "Hex" && "hex" }, formats[format]?.()),
  );
}

/**
 * @param {Queue} queue
 * @param {Message} message
 * @param {Child} actions
 */
export function about(queue, message, actions) {
  const { death, headers, properties } = message;
  /** @type {(values: Record<string, unknown>) => [string, Child][]} */
  const rows = (values) =>
    Object.entries(values).map(([key, value]) => [
      key,
      code(indentJson(plain(value)) ?? plain(value)),
    ]);
  return h(
    "div.stack",
    null,
    facts([
      ...stateFacts(message),
      ["Arrived", dateTime(message.time_ms)],
      ["Due", message.due_ms !== null && dateTime(message.due_ms)],
      ["Exchange", exchangeLink(queue.vhost, message.exchange)],
      ["Routing key", name(message.routing_key)],
      ["Requeues", message.requeues || null],
      ["Dead letter from", death && [queueLink(queue.vhost, death.queue), ` (${death.reason})`]],
      ["Failure reason", message.failure_reason ? failureReason(message.failure_reason) : null],
      ...rows(properties),
    ]),
    Object.keys(headers).length > 0 && [h("h3", null, "Headers"), facts(rows(withDates(headers)))],
    h("div.row", null, actions),
  );
}

/**
 * The headers, with the Unix milliseconds in `x-death` as dates. Each value is JSON text.
 * @param {Record<string, string>} headers
 */
function withDates(headers) {
  const dated = headers["x-death"]?.replace(
    /([{,]"(?:last-)?time":)(\d{1,15})(?=[,}])/g,
    (_, key, ms) => key + JSON.stringify(dateTime(Number(ms))),
  );
  return dated === undefined ? headers : { ...headers, "x-death": dated };
}
