// The cursors of a stream: each one's offset and lag, and dialogs that reset and delete it.

import { button, card, cardBody, empty, facts, loaded } from "../components/blocks.js";
import { openDialog } from "../components/dialog.js";
import { read, textField } from "../components/fields.js";
import { actionColumn, table } from "../components/table.js";
import { code, muted, name } from "../components/text.js";
import { api, attempt, get, send } from "../core/api.js";
import { h } from "../core/dom.js";
import { count } from "../core/format.js";

/**
 * @import { ApiError } from "../core/api.js"
 * @import { Cursor, Queue, Stream } from "../types.js"
 */

/**
 * @param {string} vhost
 * @param {string} stream
 * @param {AbortSignal} signal
 * @returns {Promise<Stream | ApiError>}
 */
export function loadCursors(vhost, stream, signal) {
  return attempt(get(api("bellwether", "queues", vhost, stream, "cursors"), signal));
}

/**
 * @param {Queue} queue
 * @param {Stream | ApiError} result
 */
export function cursorsTab(queue, result) {
  return [
    card("Offsets", null, loaded(result, offsets)),
    "cursors" in result && card("Cursors", null, cursorTable(queue, result.cursors)),
  ];
}

/** @param {Stream} stream */
function offsets({ first_offset, next_offset, messages }) {
  return cardBody(
    facts([
      ["Oldest message", messages > 0 ? `#${first_offset}` : muted("None")],
      ["Next message", `#${next_offset}`],
    ]),
  );
}

/**
 * @param {Queue} queue
 * @param {Cursor[]} cursors
 */
function cursorTable(queue, cursors) {
  if (cursors.length === 0) {
    return empty("queue", "No cursors", [
      "A reader creates one with ",
      code("x-stream-cursor"),
      ".",
    ]);
  }
  /** @param {Cursor} cursor */
  const actions = (cursor) =>
    cursor.readers === 0 && [
      button("Reset", () => openReset(queue, cursor), "small"),
      button("Delete", () => confirmDelete(queue, cursor), "small danger"),
    ];
  return table(cursors, (one) => [one.name], [
    { title: "Name", cell: (one) => name(one.name) },
    { title: "Offset", style: "number", cell: (one) => muted(`#${one.offset}`) },
    { title: "Lag", style: "number", cell: (one) => count(one.lag) },
    { title: "Readers", style: "number roomy", cell: (one) => count(one.readers) },
    actionColumn(actions),
  ]);
}

/**
 * @param {Queue} queue
 * @param {Cursor} cursor
 */
function pathOf(queue, cursor) {
  return api("bellwether", "queues", queue.vhost, queue.name, "cursors", cursor.name);
}

/**
 * @param {Queue} queue
 * @param {Cursor} cursor
 */
function openReset(queue, cursor) {
  openDialog({
    title: ["Reset cursor ", name(cursor.name)],
    body: () => [
      h("p", null, "Enter first, last, next, an offset, or an interval such as 30m or 7D."),
      textField("Position", "position", { required: true, current: "first" }),
    ],
    action: "Reset cursor",
    submit: async ({ form }) => {
      await send("PUT", pathOf(queue, cursor), { position: read(form, "position") });
      return ["Reset cursor ", name(cursor.name), "."];
    },
  });
}

/**
 * @param {Queue} queue
 * @param {Cursor} cursor
 */
function confirmDelete(queue, cursor) {
  openDialog({
    title: ["Delete cursor ", name(cursor.name), "?"],
    body: () => h("p", null, "Its next reader starts at the position that it asks for."),
    action: "Delete cursor",
    danger: true,
    submit: async () => {
      await send("DELETE", pathOf(queue, cursor));
      return ["Deleted cursor ", name(cursor.name), "."];
    },
  });
}
