// Inline content: names, links to objects, badges and messages from the broker.

import { h } from "../core/dom.js";
import { literal } from "../core/format.js";
import { href } from "../core/router.js";

/**
 * @import { Child } from "../core/dom.js"
 * @typedef {"good" | "warning" | "critical" | "accent"} Tone
 */

/** RabbitMQ's API calls the exchange with the empty name by this name. */
export const DEFAULT_EXCHANGE = "amq.default";

/**
 * A name that a user chose, isolated so that its direction cannot affect the text around it.
 * @param {string} text
 */
export function name(text) {
  return h("bdi", null, withOuterSpaces(text));
}

/**
 * Shows the spaces at the ends of a name or a key, which would be invisible.
 * @param {string} text
 */
export function withOuterSpaces(text) {
  const [start, end] = [text.length - text.trimStart().length, text.trimEnd().length];
  if (end === 0) return "␣".repeat(text.length);
  const mark = (/** @type {string} */ spaces) => spaces.replace(/\p{Zs}/gu, "␣");
  return mark(text.slice(0, start)) + text.slice(start, end) + mark(text.slice(end));
}

/**
 * @param {string} vhost
 * @param {string} queue
 * @param {string} [tab]
 */
export function queueLink(vhost, queue, tab) {
  return h("a", { href: href(["queues", vhost, queue], { tab }) }, name(queue));
}

/**
 * @param {string} vhost
 * @param {string} exchange
 */
export function exchangeLink(vhost, exchange) {
  const shown = exchange || DEFAULT_EXCHANGE;
  return h("a", { href: href(["exchanges", vhost, shown]) }, name(shown));
}

/**
 * @param {Child} text
 * @param {Tone} [tone]
 */
export function badge(text, tone) {
  return h("span.badge", { class: tone }, text);
}

/** @param {Child[]} items */
export function chips(...items) {
  return h("span.chips", null, items);
}

/** @param {Child[]} content */
export function muted(...content) {
  return h("span.muted", null, content);
}

/** @param {string} text */
export function code(text) {
  return h("code", null, text);
}

/**
 * Arguments or a policy's definition.
 * @param {Record<string, unknown> | undefined} values
 */
export function pairs(values) {
  const each = Object.entries(values ?? {});
  return chips(each.map(([key, value]) => code(`${withOuterSpaces(key)}: ${literal(value)}`)));
}

/**
 * A message from the broker, with the commands that it suggests set as code.
 * @param {string} text
 */
export function prose(text) {
  const parts = text.split(/`(bellwether [^`]*)`/);
  return parts.map((part, index) => (index % 2 === 1 ? code(part) : part));
}

/**
 * A node's name as the other pages show it: `bellwether@2` is "Broker 2".
 * @param {string | null | undefined} node
 */
export function brokerName(node) {
  const id = node?.match(/\d+$/);
  return id ? `Broker ${id[0]}` : (node ?? "–");
}
