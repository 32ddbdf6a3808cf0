// What becomes of dead letters that have nowhere to go: the warnings of a form and of a queue.

import { ApiError, api, attempt, get } from "../core/api.js";
import { h } from "../core/dom.js";
import { counted } from "../core/format.js";
import { loadAccess } from "../core/session.js";
import { notice } from "./blocks.js";
import { confirmWarnings } from "./dialog.js";
import { withOuterSpaces } from "./text.js";

/** @import { Queue } from "../types.js" */

/**
 * The warning for a dead-letter exchange that does not exist, or else `null`.
 * @param {string} vhost
 * @param {unknown} exchange
 * @param {AbortSignal | null} [signal]
 */
export async function missingExchangeWarning(vhost, exchange, signal = null) {
  if (typeof exchange !== "string" || exchange === "") return null;
  const found = await attempt(get(api("exchanges", vhost, exchange), signal, { columns: "name" }));
  if (!(found instanceof ApiError) || found.status !== 404) return null;
  // An exchange on which the user has no permission may only be hidden.
  const may = await attempt(loadAccess(vhost, exchange, signal));
  if (may instanceof ApiError || !(may.configure || may.write || may.read)) return null;
  return `The dead-letter exchange "${withOuterSpaces(exchange)}" does not exist. By default, expired and displaced messages are then dropped, and rejected ones are kept for at most seven days.`;
}

/**
 * Whether a form may save this dead-letter exchange. It asks the user if there is no such exchange.
 * @param {string} vhost
 * @param {unknown} exchange
 */
export async function acceptsDeadLetterExchange(vhost, exchange) {
  const warning = await missingExchangeWarning(vhost, exchange);
  if (warning === null) return true;
  const advice =
    "To send dead letters straight to a queue, leave the exchange empty, and enter the queue's name as the dead-letter routing key.";
  return confirmWarnings("Use a missing exchange?", [`${warning} ${advice}`], "Use it anyway");
}

/**
 * @param {Queue} queue
 * @param {string | null} missingExchange
 */
export function deadLetterNotice({ dead_letters_dropped: dropped }, missingExchange) {
  if (!missingExchange && !dropped) return null;
  const cause = "for lack of a route, in a cycle, or beyond the limits of kept messages";
  return notice(
    "warning",
    missingExchange && h("p", null, missingExchange),
    dropped
      ? h("p", null, `The current leader has dropped ${counted(dropped, "dead letter")}, ${cause}.`)
      : null,
  );
}
