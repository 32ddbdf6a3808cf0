// Saving chosen messages to a file, removing them, and publishing such a file again.

import { notice } from "../components/blocks.js";
import { openDialog, showFailure, toast } from "../components/dialog.js";
import { field } from "../components/fields.js";
import { previewList } from "../components/message.js";
import { name } from "../components/text.js";
import { api, send } from "../core/api.js";
import { h } from "../core/dom.js";
import { saveFile } from "../core/download.js";
import { count, counted } from "../core/format.js";
import { amount } from "./queues.js";

/**
 * @import { Submission } from "../components/dialog.js"
 * @import { Chosen, ExportStep, ImportReport, Named, Removal } from "../types.js"
 */

const FILE_BYTES_MAX = 256 * 1024 * 1024;
/** The limits of one request. A longer line gets a request of its own. */
const REQUEST_LINES = 1000;
const REQUEST_LETTERS = 4 * 1024 * 1024;

/**
 * @param {Named} queue
 * @param {string} operation
 */
function pathOf({ vhost, name }, operation) {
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
  let { basis, offsets } = addressOf(chosen);
  const parts = [];
  let saved = 0;
  while (offsets.length > 0) {
    /** @type {ExportStep} */
    const { lines, exported, next } = await send("POST", pathOf(queue, "export"), {
      basis,
      offsets,
    });
    parts.push(new Blob([lines]));
    saved += exported;
    offsets = offsets.filter((offset) => next !== null && offset >= next);
  }
  if (saved > 0) saveFile(`${queue.name}.jsonl`, new Blob(parts, { type: "application/jsonl" }));
  const done = `Saved ${counted(saved, "message")}.`;
  const gone = chosen.messages.length - saved;
  if (gone > 0) throw new Error(`${done} ${counted(gone, "message")} had left the queue.`);
  toast(done);
}

/**
 * Asks the broker what it would remove, and then the user.
 * @param {Named} queue
 * @param {Chosen} chosen
 */
export async function confirmRemove(queue, chosen) {
  /** @type {(dry_run: boolean) => Promise<Removal>} */
  const remove = (dry_run) =>
    send("POST", pathOf(queue, "remove"), { ...addressOf(chosen), dry_run });
  const preview = await remove(true).catch((error) => showFailure("Nothing was removed", error));
  if (!preview) return;
  const skipped = (/** @type {Removal} */ { skipped }) =>
    `Held by a consumer or already gone: ${counted(skipped, "message")}.`;
  openDialog({
    title: ["Remove messages from ", name(queue.name), "?"],
    body: () => [
      h(
        "p",
        null,
        "This permanently removes ",
        amount(preview.removed, "ready message"),
        ", without dead-lettering. Save first to keep a copy.",
      ),
      previewList(chosen.messages),
      preview.skipped > 0 &&
        notice("warning", `${skipped(preview)} Pause the queue to stop redeliveries.`),
    ],
    action: "Remove messages",
    danger: true,
    submit: async () => {
      const outcome = await remove(false);
      const done = `Removed ${counted(outcome.removed, "message")}.`;
      if (outcome.skipped > 0) throw new Error(`${done} ${skipped(outcome)}`);
      return done;
    },
  });
}

/** @param {Named} queue */
export function openPublishFile(queue) {
  const progress = { published: 0 };
  openDialog({
    title: ["Publish saved messages to ", name(queue.name)],
    body: () => [
      h(
        "p",
        null,
        "The messages go to the end of this queue only, with their properties and headers.",
      ),
      field("File", h("input", { type: "file", name: "file", required: true })),
      progress.published > 0 &&
        notice(
          "accent",
          `Published ${count(progress.published)} so far. Close this dialog to stop.`,
        ),
    ],
    action: "Publish messages",
    submit: async (submission) => {
      const done = () => `Published ${counted(progress.published, "message")}`;
      try {
        await publishFile(queue, submission, progress);
        return `${done()}.`;
      } catch (error) {
        if (progress.published === 0 || !(error instanceof Error)) throw error;
        throw new Error(`${done()}, then: ${error.message}`);
      } finally {
        progress.published = 0;
      }
    },
  });
}

/**
 * @param {Named} queue
 * @param {Submission} submission
 * @param {{ published: number }} progress
 */
async function publishFile(queue, { form, redraw, closed }, progress) {
  const file = /** @type {File} */ (form.get("file"));
  if (file.size > FILE_BYTES_MAX)
    throw new Error("The file is over 256 MiB. Use `bellwether publish` for it.");
  /** @type {string | null} */
  let warning = null;
  for (const lines of batches(await file.text())) {
    if (closed.aborted) break;
    /** @type {ImportReport} */
    const report = await send("POST", pathOf(queue, "import"), { lines: lines.join("\n") });
    progress.published += report.published;
    warning ??= report.warning;
    const unknown = report.unknown > 0 && `${count(report.unknown)} more may have been published.`;
    if (report.error || unknown)
      throw new Error([report.error, unknown].filter(Boolean).join(". "));
    redraw();
  }
  if (warning) showFailure("Published with a warning", warning);
}

/** @param {string} text */
function* batches(text) {
  const lines = text.split("\n").filter((line) => line.trim() !== "");
  if (lines.length === 0) throw new Error("The file holds no messages.");
  /** @type {string[]} */
  let batch = [];
  let letters = 0;
  for (const line of lines) {
    if (
      batch.length === REQUEST_LINES ||
      (letters > 0 && letters + line.length > REQUEST_LETTERS)
    ) {
      yield batch;
      batch = [];
      letters = 0;
    }
    batch.push(line);
    letters += line.length;
  }
  yield batch;
}
