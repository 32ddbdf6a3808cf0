// Publishing a file of saved messages. The broker checks every line before it publishes the first,
// so that a corrected file can be published without duplicates.

import { notice } from "../components/blocks.js";
import { confirmWarnings, openDialog, showFailure } from "../components/dialog.js";
import { field } from "../components/fields.js";
import { name } from "../components/text.js";
import { ApiError, api, attempt, get, send } from "../core/api.js";
import { h } from "../core/dom.js";
import { bytes, count, counted } from "../core/format.js";
import { pathOf } from "./messages.js";
import { storedMessages } from "./queues.js";

/**
 * @import { Submission } from "../components/dialog.js"
 * @import { ImportReport, Named, Queue } from "../types.js"
 * @typedef {{ lines: string, first_line: number }} Batch
 * @typedef {{ published: number, duplicates: number }} Progress
 */

const FILE_BYTES_MAX = 256 * 1024 * 1024;
/** The limits of one request. A longer line gets a request of its own. */
const REQUEST_LINES = 1000;
const REQUEST_LETTERS = 4 * 1024 * 1024;

/** @param {Named} queue */
export function openPublishFile(queue) {
  const progress = { published: 0, duplicates: 0 };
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
      const all = await checkFile(queue, submission);
      if (submission.closed.aborted || !(await acceptsOverflow(queue, all))) return false;
      try {
        const warning = await publishFile(queue, all, submission, progress).catch((error) => {
          if (progress.published + progress.duplicates === 0) throw error;
          const advice = "Publishing the whole file again would repeat the published messages.";
          throw new Error(`${summary(progress)} Then it stopped: ${error.message}\n${advice}`);
        });
        if (progress.duplicates > 0) throw new Error(summary(progress));
        if (warning) showFailure("Published with a warning", warning);
        return summary(progress);
      } finally {
        Object.assign(progress, { published: 0, duplicates: 0 });
      }
    },
  });
}

/** @param {Progress} progress */
function summary({ published, duplicates }) {
  const done = `Published ${counted(published, "message")}.`;
  if (duplicates === 0) return done;
  return `${done} The queue dropped ${counted(duplicates, "duplicate")}, because it still has the same deduplication key. Keep the file, and publish the dropped messages once the queue's window has passed.`;
}

/**
 * Returns the file's batches, once the broker has checked them.
 * @param {Named} queue
 * @param {Submission} submission
 */
async function checkFile(queue, { form, closed }) {
  const path = pathOf(queue, "import");
  const all = batches(await readText(/** @type {File} */ (form.get("file"))));
  if (all.length === 0) throw new Error("The file holds no messages.");
  for (const batch of all) {
    if (closed.aborted) break;
    await send("POST", path, { ...batch, dry_run: true }).catch((/** @type {Error} */ error) => {
      throw new Error(`Nothing was published: ${error.message}`);
    });
  }
  return all;
}

/**
 * Asks first if the queue's length limit would drop messages to make room for the file.
 * @param {Named} queue
 * @param {Batch[]} all
 */
async function acceptsOverflow(queue, all) {
  /** @type {Queue | ApiError} */
  const current = await attempt(get(api("queues", queue.vhost, queue.name)));
  const warning =
    current instanceof ApiError
      ? `It is unknown whether the queue has room for this file: ${current.message}`
      : overflowWarning(current, all);
  if (warning === null) return true;
  return confirmWarnings(["Overfill ", name(queue.name), "?"], [warning], "Publish anyway");
}

/**
 * @param {Queue} queue
 * @param {Batch[]} all
 */
function overflowWarning(queue, all) {
  const options = queue.effective_options ?? {};
  if (queue.type === "stream" || (options.overflow ?? "drop-head") !== "drop-head") return null;
  const lines = all.flatMap((batch) => batch.lines.split("\n")).filter((line) => line.trim());
  const { "max-length": maxLength, "max-length-bytes": maxBytes } = options;
  const excess = (storedMessages(queue) ?? 0) + lines.length - Number(maxLength ?? Infinity);
  if (excess > 0) {
    return `The queue holds at most ${counted(Number(maxLength), "message")}, so this file makes it drop up to ${counted(excess, "message")}, oldest first.`;
  }
  if (maxBytes === undefined) return null;
  // A line is longer than its message's body.
  const fileBytes = new Blob(all.map((batch) => batch.lines)).size;
  if ((queue.message_bytes ?? 0) + fileBytes <= Number(maxBytes)) return null;
  return `The queue holds at most ${bytes(Number(maxBytes))}, so this file may make it drop its oldest messages.`;
}

/**
 * Returns the broker's warning, if it has one.
 * @param {Named} queue
 * @param {Batch[]} all
 * @param {Submission} submission
 * @param {Progress} progress
 */
async function publishFile(queue, all, { redraw, closed }, progress) {
  const path = pathOf(queue, "import");
  /** @type {string | null} */
  let warning = null;
  for (const batch of all) {
    if (closed.aborted) break;
    /** @type {ImportReport} */
    const report = await send("POST", path, batch);
    progress.published += report.published;
    progress.duplicates += report.duplicates;
    warning ??= report.warning;
    const unknown = report.unknown > 0 && `${count(report.unknown)} more may have been published.`;
    if (report.error || unknown)
      throw new Error([report.error, unknown].filter(Boolean).join(". "));
    redraw();
  }
  return warning;
}

/** @param {File} file */
async function readText(file) {
  if (file.size > FILE_BYTES_MAX)
    throw new Error("The file is over 256 MiB. Use `bellwether publish` for it.");
  const bytes = await file.arrayBuffer();
  try {
    return new TextDecoder("utf-8", { fatal: true }).decode(bytes);
  } catch {
    throw new Error("Nothing was published: the file cannot be read as UTF-8. Save it as UTF-8.");
  }
}

/**
 * Splits a file into requests. Blank lines stay, so that an error names the line of the file.
 * @param {string} text
 */
function batches(text) {
  const lines = text.split("\n");
  /** @type {Batch[]} */
  const all = [];
  let [first, letters] = [0, 0];
  const endBefore = (/** @type {number} */ end) => {
    all.push({ lines: lines.slice(first, end).join("\n"), first_line: first + 1 });
    [first, letters] = [end, 0];
  };
  lines.forEach((line, index) => {
    const isTooLong = letters > 0 && letters + line.length > REQUEST_LETTERS;
    if (index - first === REQUEST_LINES || isTooLong) endBefore(index);
    letters += line.length;
  });
  endBefore(lines.length);
  return all.filter((batch) => batch.lines.trim() !== "");
}
