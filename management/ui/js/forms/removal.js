// Removing chosen messages, with or without a saved copy.
//
// With a copy, the download comes first, and only the messages in it are removed. The removal skips
// those that a consumer holds. The user then gets a second file without them, because publishing
// the first would duplicate them.

import { notice } from "../components/blocks.js";
import { openDialog, showFailure } from "../components/dialog.js";
import { checkbox } from "../components/fields.js";
import { previewList } from "../components/message.js";
import { code, name } from "../components/text.js";
import { send } from "../core/api.js";
import { h } from "../core/dom.js";
import { counted } from "../core/format.js";
import { addressOf, exportLines, pathOf, saveLines } from "./messages.js";
import { amount } from "./queues.js";

/**
 * @import { Address, Chosen, Named, Removal } from "../types.js"
 * @typedef {Map<number, Blob>} Copy The saved lines by offset.
 */

/** No dialog covers the button yet, so a double click would open two. */
let isPreviewing = false;

/**
 * Asks the broker what it would remove, and then the user.
 * @param {Named} queue
 * @param {Chosen} chosen
 */
export async function confirmRemove(queue, chosen) {
  const address = addressOf(chosen);
  if (isPreviewing) return;
  isPreviewing = true;
  const preview = await remove(queue, address, true).catch((error) =>
    showFailure("Nothing was removed", error),
  );
  isPreviewing = false;
  if (!preview) return;
  const skipped = `Held by a consumer or already gone: ${counted(preview.skipped, "message")}.`;
  openDialog({
    title: ["Remove messages from ", name(queue.name), "?"],
    body: () => [
      h(
        "p",
        null,
        "This permanently removes ",
        amount(preview.removed, "ready message"),
        ", without dead-lettering.",
      ),
      previewList(chosen.messages),
      preview.skipped > 0 && notice("warning", `${skipped} Pause the queue to stop redeliveries.`),
      checkbox("Save a copy first", "save", false, "to be able to publish them again"),
    ],
    action: "Remove messages",
    danger: true,
    submit: async ({ form }) => {
      if (form.has("save")) return saveAndConfirm(queue, address);
      const outcome = await remove(queue, address, false);
      if (outcome.skipped === 0) return removedText(outcome);
      throw new Error(
        `${removedText(outcome)} ${skippedText(address, outcome)} If you have saved them, do not publish them again.`,
      );
    },
  });
}

/**
 * @param {Named} queue
 * @param {Address} address
 * @param {boolean} dry_run
 * @returns {Promise<Removal>}
 */
function remove(queue, address, dry_run) {
  return send("POST", pathOf(queue, "remove"), { ...address, dry_run, list_removed: !dry_run });
}

/**
 * Saves the messages. A page cannot tell whether a download has reached the disk, so the user
 * confirms that.
 * @param {Named} queue
 * @param {Address} address
 */
async function saveAndConfirm(queue, address) {
  const copy = await exportLines(queue, address);
  if (copy.size === 0)
    throw new Error("The messages have left the queue, so nothing was saved or removed.");
  const fileName = `${queue.name}.before-removal.jsonl`;
  saveLines(fileName, [...copy.values()]);
  const saved = { ...address, offsets: [...copy.keys()] };
  const left = address.offsets.filter((offset) => !copy.has(offset));
  openDialog({
    title: "Remove the saved messages?",
    body: () => [
      h(
        "p",
        null,
        "Check that your browser has saved ",
        code(fileName),
        ". It has ",
        amount(copy.size, "message"),
        ", and no other will be removed.",
      ),
      left.length > 0 &&
        notice("warning", `Not saved, because they have left the queue: ${listed(left)}.`),
      h(
        "p.hint",
        null,
        "If you cancel, they stay in the queue, and publishing the file would duplicate them.",
      ),
    ],
    action: "Remove saved messages",
    danger: true,
    submit: () => removeSaved(queue, saved, copy),
  });
  return null;
}

/**
 * @param {Named} queue
 * @param {Address} saved
 * @param {Copy} copy
 */
async function removeSaved(queue, saved, copy) {
  // The dialog closes on a failure. A retry would report what this attempt removed as skipped.
  const outcome = await remove(queue, saved, false).catch((/** @type {Error} */ error) => {
    const advice =
      "Keep the file. Do not publish those of its messages that are still queued or were consumed.";
    showFailure("The removal failed", `${error.message}\n${advice}`);
  });
  if (!outcome) return null;
  if (outcome.skipped === 0) return `${removedText(outcome)} The saved file has exactly these.`;
  const fileName = `${queue.name}.removed.jsonl`;
  const lines = outcome.removed_offsets.flatMap((offset) => copy.get(offset) ?? []);
  const hasRemoved = lines.length > 0;
  openDialog({
    title: "Not all saved messages were removed",
    body: () => [
      h("p", null, `${removedText(outcome)} ${skippedText(saved, outcome)}`),
      notice("warning", "Do not publish the first file: it would duplicate these messages."),
      hasRemoved && h("p", null, code(fileName), " has only the removed messages."),
    ],
    action: hasRemoved ? "Save only the removed" : "OK",
    // Only this page can make the second file, so the dialog stays until it has been downloaded.
    required: true,
    submit: async () => {
      if (hasRemoved) saveLines(fileName, lines);
      return null;
    },
  });
  return null;
}

/** @param {Removal} outcome */
function removedText({ removed }) {
  return `Removed ${counted(removed, "message")}.`;
}

/**
 * @param {Address} address
 * @param {Removal} outcome
 */
function skippedText({ offsets }, { removed_offsets }) {
  const skipped = offsets.filter((offset) => !removed_offsets.includes(offset));
  return `Not removed, because they are held by a consumer or gone: ${listed(skipped)}.`;
}

/** @param {number[]} offsets */
function listed(offsets) {
  return offsets.map((offset) => `#${offset}`).join(", ");
}
