// What a deduplicating queue or exchange counts as a duplicate, and how many it has dropped.

import { bytes, count, counted, duration } from "../core/format.js";
import { card, cardBody, facts, notice } from "./blocks.js";
import { code, muted } from "./text.js";

/** @import { Arguments, Deduplication } from "../types.js" */

export const KEY_HEADER = "x-deduplication-header";

export const MESSAGE_ID_CONDITION =
  "A worker must retry a job with the headers that it received, or on the connection that received it. Otherwise an unchanged job is dropped as a resend.";

/**
 * @param {Deduplication | undefined} figures
 * @param {Arguments} options
 * @param {string} prefix What precedes a policy key in `options`.
 */
export function deduplicationCard(figures, options, prefix) {
  if (!figures) return null;
  const option = (/** @type {string} */ key) => options[prefix + key];
  const isById = option("deduplicate-by") === "message-id";
  const key = isById
    ? "The message id, with the user, the body and the headers"
    : ["The header ", code(String(option("deduplication-header") ?? KEY_HEADER))];
  const ttl = Number(option("cache-ttl"));
  const size = Number(option("cache-size"));
  const shrunk = figures.shrunk_window_ms;
  return card(
    "Deduplication",
    null,
    cardBody(
      shrunk !== null &&
        notice(
          "warning",
          `A limit has shrunk the window to ${duration(shrunk)}. A later duplicate is stored again.`,
        ),
      figures.dropped_while_held > 0 &&
        notice(
          "warning",
          `Copies dropped while a consumer held the original: ${count(figures.dropped_while_held)}. If a worker sent one as a retry, that job is lost.`,
        ),
      facts([
        ["Key", key],
        ["Retries", isById && MESSAGE_ID_CONDITION],
        ["Window", ttl > 0 && `${duration(ttl)} after the first message`],
        ["Cache size", size > 0 && `${counted(size, "key")} of messages that have left`],
        ["Keys held", [count(figures.keys), muted(` (${bytes(figures.bytes)})`)]],
        ["Duplicates dropped", count(figures.duplicates)],
        ["Keys forgotten early", figures.forgotten_early > 0 && count(figures.forgotten_early)],
      ]),
    ),
  );
}
