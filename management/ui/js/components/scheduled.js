// The scheduled messages of a queue or a delayed exchange, by due time.

import { api, attempt, get } from "../core/api.js";
import { h } from "../core/dom.js";
import { bytes, counted, dateTime, until } from "../core/format.js";
import { parameter, setQuery } from "../core/router.js";
import { confirmAll, confirmOne, openCancelById } from "../forms/scheduled.js";
import { button, card, empty, loaded } from "./blocks.js";
import { actionColumn, table } from "./table.js";
import { muted, name } from "./text.js";

/**
 * @import { ApiError } from "../core/api.js"
 * @import { Holder, ScheduledMessage, ScheduledPage } from "../types.js"
 */

/** Each refresh makes the broker read this many messages. */
const PAGE_SIZE = 10;

/**
 * Loads the page that the URL selects.
 * @param {Holder} holder
 * @param {AbortSignal} signal
 * @returns {Promise<ScheduledPage | ApiError>}
 */
export function loadScheduled({ kind, vhost, name }, signal) {
  const path = api("bellwether", kind, vhost, name, "scheduled");
  return attempt(get(path, signal, { limit: PAGE_SIZE, after: parameter("from") }));
}

/**
 * @param {Holder} holder
 * @param {ScheduledPage | ApiError} result
 */
export function scheduledCard(holder, result) {
  const total = "total" in result ? result.total : 0;
  const tools =
    total > 0 &&
    h(
      "div.row",
      null,
      button("Cancel by message id", () => openCancelById(holder), "small"),
      button("Release all", () => confirmAll(holder, "release", total), "small"),
      button("Cancel all", () => confirmAll(holder, "cancel", total), "small danger"),
    );
  return card(
    "Scheduled messages",
    tools,
    loaded(result, (page) => list(holder, page)),
  );
}

/**
 * @param {Holder} holder
 * @param {ScheduledPage} page
 */
function list(holder, { total, items, next, queue_id }) {
  if (total === 0) {
    const text = "A message that is published with a delay or a due time waits here.";
    return empty("queue", "No scheduled messages", text);
  }
  return [
    items.length > 0 ? messageTable(holder, items, queue_id) : empty("queue", "No later messages"),
    h(
      "div.card-foot.row.spread",
      null,
      h("span", null, `${counted(total, "scheduled message")}, earliest first`),
      h(
        "nav.row",
        { "aria-label": "Pages of scheduled messages" },
        parameter("from") && button("First", () => setQuery({ from: null }), "small"),
        next && button("Next", () => setQuery({ from: next }), "small"),
      ),
    ),
  ];
}

/**
 * @param {Holder} holder
 * @param {ScheduledMessage[]} messages
 * @param {string} queueId
 */
function messageTable(holder, messages, queueId) {
  return table(messages, (one) => [one.offset], [
    { title: "Due", cell: (one) => [dateTime(one.due_ms), h("div.hint", null, until(one.due_ms))] },
    {
      title: "Message id",
      style: "clipped",
      cell: (one) => (one.message_id === null ? muted(`#${one.offset}`) : name(one.message_id)),
    },
    {
      title: "Routing key",
      style: "clipped roomy",
      cell: (one) => name(one.routing_key),
      hidden: holder.kind === "queues" && messages.every((one) => one.exchange === ""),
    },
    {
      title: "Body",
      style: "clipped roomy",
      cell: (one) => h("span.preview", null, one.preview || muted("empty")),
    },
    { title: "Size", style: "number wide", cell: (one) => bytes(one.bytes) },
    actionColumn((one) => [
      button("Release now", () => confirmOne(holder, "release", one, queueId), "small"),
      button("Cancel", () => confirmOne(holder, "cancel", one, queueId), "small danger"),
    ]),
  ]);
}
