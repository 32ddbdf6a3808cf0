// The state of a stored message: ready, held, due at a time, or behind its group's head.

import { h } from "../core/dom.js";
import { dateTime, duration, until } from "../core/format.js";
import { href } from "../core/router.js";
import { badge, muted, name } from "./text.js";

/**
 * @import { Child } from "../core/dom.js"
 * @import { Message, MessageHolder } from "../types.js"
 */

/**
 * A ready message has no badge.
 * @param {Message} message
 */
export function stateBadge(message) {
  const text = stateText(message);
  return message.state !== "ready" && text !== null && badge(text, "accent");
}

/**
 * @param {Message} message
 * @returns {[string, Child][]}
 */
export function stateFacts(message) {
  const { state, holder, retry_at_ms } = message;
  return [
    ["State", stateText(message)],
    ["Held by", state === "unacked" && (holder ? holderText(holder) : muted("Unidentified"))],
    ["Next retry", retry_at_ms !== undefined && dateTime(retry_at_ms)],
  ];
}

/** @param {Message} message */
function stateText({ state, held_ms = 0, retry_at_ms = 0, due_ms, group_head }) {
  switch (state) {
    case "ready":
      return "ready";
    case "unacked":
      return `held by a consumer for ${duration(Math.max(1, Math.floor(held_ms / 1000)) * 1000)}`;
    case "scheduled":
      return due_ms === null ? "scheduled" : `scheduled, due ${until(due_ms)}`;
    case "retry":
      return `waits for a retry, due ${until(retry_at_ms)}`;
    case "blocked":
      return group_head === null ? "behind its group's head" : `behind #${group_head} of its group`;
    default:
      return null;
  }
}

/** @param {MessageHolder} holder */
function holderText({ client_name, consumer_tag, user, peer, broker, protocol, connection }) {
  return [
    h("a", { href: href(["connections", connection]) }, name(client_name ?? consumer_tag)),
    user !== null && [", user ", name(user)],
    `, from ${peer} (${protocol}, on broker ${broker})`,
  ];
}
