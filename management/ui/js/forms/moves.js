// Dialogs that move messages to another queue, and dead letters back to where they came from.

import { notice } from "../components/blocks.js";
import { openDialog } from "../components/dialog.js";
import { checkbox, fields, read, selectField, textField } from "../components/fields.js";
import { failureReason, previewList } from "../components/message.js";
import { name } from "../components/text.js";
import { api, send } from "../core/api.js";
import { h } from "../core/dom.js";
import { count, counted } from "../core/format.js";
import { addressOf } from "./messages.js";
import { amount } from "./queues.js";
import { nameField } from "./suggestions.js";

/**
 * @import { Submission } from "../components/dialog.js"
 * @import { Chosen, FailureGroup, MoveReport, Queue } from "../types.js"
 */

/** @type {[string, string][]} */
const REASONS = [
  ["", "Any reason"],
  ["rejected", "Rejected by a consumer"],
  ["expired", "Expired"],
  ["delivery_limit", "Delivered too often"],
  ["maxlen", "Dropped from a full queue"],
];

/**
 * @param {Queue} queue
 * @param {Chosen} [chosen] Move only these.
 */
export function openMove(queue, chosen) {
  const move = new Move(queue, "move", chosen ? addressOf(chosen) : {}, chosen?.messages.length);
  const what = chosen ? counted(chosen.messages.length, "message") : "messages";
  openDialog({
    title: [`Move ${what} from `, name(queue.name)],
    body: (form) => [
      chosen
        ? previewList(chosen.messages)
        : h(
            "p",
            null,
            "This takes up to ",
            amount(queue.messages_ready, "ready message"),
            " out of this queue, oldest first. ",
            form.has("displace")
              ? "A full queue drops its oldest messages, which may be moved ones."
              : "Each arrives exactly once.",
          ),
      fields(nameField("To queue", "destination", "queues", queue.vhost), !chosen && maxField()),
      displaceField(),
      move.progress(),
    ],
    action: "Move",
    submit: (submission) =>
      move.run({ destination: read(submission.form, "destination") }, submission),
  });
}

/**
 * @param {Queue} queue
 * @param {Chosen} [chosen] Redrive only these, which are dead letters.
 */
export function openRedrive(queue, chosen) {
  const move = new Move(queue, "redrive", chosen ? addressOf(chosen) : {}, chosen?.messages.length);
  const what = chosen ? counted(chosen.messages.length, "dead letter") : "dead letters";
  const origins = [...new Set(chosen?.messages.map(({ death }) => death?.queue ?? ""))];
  const explanation = chosen
    ? [
        "Each leaves this queue and returns to the queue that last dead-lettered it: ",
        origins.map((origin, index) => [index > 0 && ", ", h("strong", null, name(origin))]),
        ".",
      ]
    : [
        "Each dead letter among the ",
        amount(queue.messages_ready, "ready message"),
        " leaves this queue and returns to the queue that last dead-lettered it.",
        queue.kept
          ? ` Unless you choose a reason, or this is a dead-letter queue, it also gets back its ${counted(queue.kept.messages, "kept message")}.`
          : "",
      ];
  openDialog({
    title: [`Redrive ${what} from `, name(queue.name)],
    body: () => [
      h("p", null, explanation),
      chosen && previewList(chosen.messages),
      !chosen &&
        fields(
          selectField("Reason", "reason", REASONS),
          textField("Failure reason contains", "failure_part"),
          maxField(),
        ),
      !chosen &&
        queue.kept &&
        checkbox("Return the kept messages even to a dead-letter queue", "kept", false),
      displaceField(),
      move.progress(),
    ],
    action: "Redrive",
    submit: (submission) => {
      const { form } = submission;
      const order = {
        reason: read(form, "reason") || null,
        failure_contains: read(form, "failure_part") || undefined,
        kept: form.has("kept"),
      };
      return move.run(order, submission);
    },
  });
}

/**
 * @param {Queue} queue
 * @param {FailureGroup} group
 */
export function openRedriveGroup(queue, { failure_reason: reason }) {
  const move = new Move(queue, "redrive", {});
  openDialog({
    title: ["Redrive dead letters from ", name(queue.name)],
    body: () => [
      h(
        "p",
        null,
        "Each ready dead letter with this failure reason leaves this queue and returns to the queue that last dead-lettered it:",
      ),
      h("p.body", null, failureReason(reason)),
      fields(maxField()),
      displaceField(),
      move.progress(),
    ],
    action: "Redrive",
    submit: (submission) => move.run({ failure_reason: reason ?? "" }, submission),
  });
}

function maxField() {
  return textField("At most", "max", { type: "number", min: 1, placeholder: "All" });
}

function displaceField() {
  const hint = "otherwise only the messages that fit are moved";
  return checkbox("Let a full queue drop its oldest messages", "displace", false, hint);
}

/** Repeats the request until the broker has no more to move, or the dialog is closed. */
class Move {
  #path;
  #range;
  #chosen;
  /** @type {number | null} */
  #moved = null;

  /**
   * @param {Queue} queue
   * @param {"move" | "redrive"} operation
   * @param {object} range The fields of the request that restrict it to some messages.
   * @param {number} [chosen] The number of those messages.
   */
  constructor(queue, operation, range, chosen) {
    this.#path = api("bellwether", "queues", queue.vhost, queue.name, operation);
    this.#range = range;
    this.#chosen = chosen;
  }

  progress() {
    return (
      this.#moved !== null &&
      notice("accent", `Moved ${count(this.#moved)} so far. Close this dialog to stop.`)
    );
  }

  /**
   * @param {object} order
   * @param {Submission} submission
   */
  async run(order, { form, redraw, closed }) {
    const max = Number(read(form, "max"));
    const displace = form.has("displace");
    /** @type {MoveReport[]} */
    const reports = [];
    let range = this.#range;
    try {
      while (!closed.aborted) {
        const left = max > 0 ? max - total(reports, "moved") - unknown(reports) : null;
        /** @type {MoveReport} */
        const report = await send("POST", this.#path, { ...order, ...range, displace, max: left });
        reports.push(report);
        if (report.next === null) break;
        // Only the first request takes the kept messages.
        range = { from: report.next, until: report.until ?? report.next, kept: false };
        this.#moved = total(reports, "moved");
        redraw();
      }
    } catch (error) {
      if (reports.length === 0 || !(error instanceof Error)) throw error;
      throw new Error(
        `Moved ${counted(total(reports, "moved"), "message")}, then: ${error.message}`,
      );
    } finally {
      this.#moved = null;
    }
    return outcome(reports, this.#chosen);
  }
}

/**
 * @param {MoveReport[]} reports
 * @param {"moved" | "missing"} field
 */
function total(reports, field) {
  return reports.flatMap((report) => Object.values(report[field])).reduce((a, b) => a + b, 0);
}

/** @param {MoveReport[]} reports */
function unknown(reports) {
  return reports.reduce((sum, report) => sum + report.unknown, 0);
}

/**
 * The confirmation. Throws if anything is left for the user to deal with.
 * @param {MoveReport[]} reports
 * @param {number} [chosen] How many messages the user has picked.
 */
function outcome(reports, chosen = 0) {
  const names = (/** @type {"moved" | "missing"} */ field) => {
    const all = [...new Set(reports.flatMap((report) => Object.keys(report[field])))];
    return all.length > 3 ? counted(all.length, "queue") : all.join(", ");
  };
  const [moved, missing, error] = [
    total(reports, "moved"),
    total(reports, "missing"),
    reports.findLast((report) => report.error)?.error,
  ];
  const keptLeft = reports[0]?.kept_left ?? 0;
  const done =
    (moved > 0
      ? `Moved ${counted(moved, "message")} to ${names("moved")}.`
      : "Nothing was moved.") +
    (keptLeft > 0 ? ` ${counted(keptLeft, "kept message")} stayed in this dead-letter queue.` : "");
  const skipped = error ? 0 : chosen - moved - missing - unknown(reports);
  const problems = [
    skipped > 0 &&
      `Skipped ${counted(skipped, "message")}: held by a consumer, not due yet, or no longer in this queue.`,
    missing > 0 &&
      `${counted(missing, "message")} stayed because the destination no longer exists: ${names("missing")}.`,
    unknown(reports) > 0 &&
      `The leader changed, so ${counted(unknown(reports), "more message")} may have been moved.`,
    error && `Then it stopped: ${error}.`,
  ].filter(Boolean);
  if (problems.length > 0) throw new Error([done, ...problems].join(" "));
  if (moved === 0)
    throw new Error(`${done} No ready message fits; those that consumers hold stay in place.`);
  return done;
}
