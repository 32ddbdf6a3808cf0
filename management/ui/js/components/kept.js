// The messages that a queue keeps instead of dropping them, with their causes.

import { h } from "../core/dom.js";
import { bytes, count, counted } from "../core/format.js";
import { bullets, notice } from "./blocks.js";

/** @import { Kept } from "../types.js" */

/** @param {Kept | undefined} kept */
export function keptNotice(kept) {
  if (!kept) return null;
  /** @type {[number, string][]} */
  const causes = [
    [kept.rejected, "Rejected, with no route from the dead-letter exchange"],
    [kept.delivery_limit, "Past the delivery limit, with no route from the dead-letter exchange"],
    [kept.delayed, "Mandatory and due, with no route from the delayed exchange"],
    [kept.retries, "Possible retries that repeat a deduplication key"],
  ];
  const present = causes.filter(([messages]) => messages > 0);
  const remedies = [
    kept.messages > kept.retries && "Bind a queue to the exchange to receive the unroutable ones.",
    kept.messages > kept.delayed && "Redrive returns them to this queue.",
  ];
  return notice(
    "accent",
    h(
      "p",
      null,
      `The queue keeps ${counted(kept.messages, "message")} (${bytes(kept.bytes)}) for up to seven days. `,
      remedies.filter(Boolean).join(" "),
    ),
    bullets(present.map(([messages, cause]) => `${cause}: ${count(messages)}`)),
  );
}
