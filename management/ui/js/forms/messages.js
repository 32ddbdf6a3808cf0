// Saving chosen messages to a file.

import { showFailure, toast } from "../components/dialog.js";
import { api, send } from "../core/api.js";
import { saveFile } from "../core/download.js";
import { counted } from "../core/format.js";

/** @import { Address, Chosen, ExportStep, Named } from "../types.js" */

/**
 * @param {Named} queue
 * @param {string} operation
 */
export function pathOf({ vhost, name }, operation) {
  return api("bellwether", "queues", vhost, name, operation);
}

/**
 * The fields by which a request names the messages.
 * @param {Chosen} chosen
 */
export function addressOf({ basis, messages }) {
  return { basis, offsets: messages.map(({ offset }) => offset).toSorted((a, b) => a - b) };
}

/**
 * @param {Named} queue
 * @param {Chosen} chosen
 */
export function saveMessages(queue, chosen) {
  return save(queue, chosen).catch((error) => showFailure("Not all messages were saved", error));
}

/**
 * @param {Named} queue
 * @param {Chosen} chosen
 */
async function save(queue, chosen) {
  const lines = await exportLines(queue, addressOf(chosen));
  if (lines.size > 0) saveLines(`${queue.name}.jsonl`, [...lines.values()]);
  const done = `Saved ${counted(lines.size, "message")}.`;
  const gone = chosen.messages.length - lines.size;
  if (gone > 0) throw new Error(`${done} ${counted(gone, "message")} had left the queue.`);
  toast(done);
}

/**
 * Reads the messages that are still in the queue, and returns each one's line by its offset.
 * @param {Named} queue
 * @param {Address} address
 */
export async function exportLines(queue, { basis, offsets }) {
  /** @type {Map<number, Blob>} */
  const found = new Map();
  let left = offsets;
  while (left.length > 0) {
    /** @type {ExportStep} */
    const { lines, next } = await send("POST", pathOf(queue, "export"), { basis, offsets: left });
    for (const line of lines.split("\n").filter(Boolean)) {
      found.set(JSON.parse(line).info.offset, new Blob([line, "\n"]));
    }
    left = left.filter((offset) => next !== null && offset >= next);
  }
  return found;
}

/**
 * @param {string} fileName
 * @param {Blob[]} lines
 */
export function saveLines(fileName, lines) {
  saveFile(fileName, new Blob(lines, { type: "application/jsonl" }));
}
