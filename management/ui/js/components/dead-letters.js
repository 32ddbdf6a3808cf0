// What becomes of dead letters that have nowhere to go: the warnings of a form and of a queue.

import { ApiError, api, attempt, get } from "../core/api.js";
import { h } from "../core/dom.js";
import { counted } from "../core/format.js";
import { loadAccess } from "../core/session.js";
import { notice } from "./blocks.js";
import { confirmWarnings } from "./dialog.js";
import { withOuterSpaces } from "./text.js";

/** @import { Arguments, Queue } from "../types.js" */

/**
 * The warning for a dead-letter exchange that does not exist, or else `null`. With the default
 * exchange, the routing key names a queue, which must exist.
 * @param {string} vhost
 * @param {Arguments} options Under their policy keys.
 * @param {AbortSignal | null} [signal]
 */
export async function missingTargetWarning(vhost, options, signal = null) {
  const { "dead-letter-exchange": exchange, "dead-letter-routing-key": key } = options;
  const [kind, target] = exchange === "" ? ["queue", key] : ["exchange", exchange];
  if (typeof target !== "string" || target === "") return null;
  const found = await attempt(get(api(`${kind}s`, vhost, target), signal, { columns: "name" }));
  if (!(found instanceof ApiError) || found.status !== 404) return null;
  // An object on which the user has no permission may only be hidden.
  const may = await attempt(loadAccess(vhost, target, signal));
  if (may instanceof ApiError || !(may.configure || may.write || may.read)) return null;
  return `The dead-letter ${kind} "${withOuterSpaces(target)}" does not exist. By default, expired and displaced messages are then dropped, and rejected ones are kept for at most seven days.`;
}

/**
 * Whether a form may save these options. It asks the user if their dead-letter target is missing.
 * @param {string} vhost
 * @param {Arguments} options Under their policy keys.
 */
export async function acceptsDeadLetterTarget(vhost, options) {
  const warning = await missingTargetWarning(vhost, options);
  if (warning === null) return true;
  if (options["dead-letter-exchange"] === "")
    return confirmWarnings("Use a missing queue?", [warning], "Use it anyway");
  const advice =
    "To send dead letters straight to a queue, leave the exchange empty, and enter the queue's name as the dead-letter routing key.";
  return confirmWarnings("Use a missing exchange?", [`${warning} ${advice}`], "Use it anyway");
}

/**
 * @param {Queue} queue
 * @param {string | null} missingTarget
 */
export function deadLetterNotice({ dead_letters_dropped: dropped }, missingTarget) {
  if (!missingTarget && !dropped) return null;
  const cause = "for lack of a route, in a cycle, or beyond the limits of kept messages";
  return notice(
    "warning",
    missingTarget && h("p", null, missingTarget),
    dropped
      ? h("p", null, `The current leader has dropped ${counted(dropped, "dead letter")}, ${cause}.`)
      : null,
  );
}
