// Dialogs that pause, resume, purge or delete several queues at once.

import { openDialog } from "../components/dialog.js";
import { muted, name } from "../components/text.js";
import { api, send } from "../core/api.js";
import { h } from "../core/dom.js";
import { count, counted, sentence } from "../core/format.js";
import { queueWarnings } from "./dependents.js";
import { deletedMessages, storedMessages } from "./queues.js";

/** @import { ActionResult, Queue } from "../types.js" */

const EXPLAINED_MAX = 5;

const ACTIONS = {
  pause: {
    done: "Paused",
    danger: false,
    text: "Consumers get no more messages until you resume. Publishing goes on, so the backlog grows.",
  },
  resume: { done: "Resumed", danger: false, text: "Consumers get messages again." },
  purge: {
    done: "Purged",
    danger: true,
    text: "This permanently removes the ready and delayed messages. Those that consumers hold stay.",
  },
  delete: {
    done: "Deleted",
    danger: true,
    text: "This permanently deletes each queue with its messages and bindings, and cancels its consumers.",
  },
};

/** @param {Queue} queue */
export function canPause(queue) {
  return queue.type !== "stream" && !queue.exclusive && !queue.paused;
}

/**
 * @param {keyof typeof ACTIONS} action
 * @param {Queue[]} queues
 * @param {() => void} [onAnswer] Runs once the broker has answered.
 */
export function confirmAction(action, queues, onAnswer) {
  const { done, danger, text } = ACTIONS[action];
  // A second attempt must not purge again what the first one has purged.
  let left = queues;
  openDialog({
    title: `${sentence(action)} ${counted(queues.length, "queue")}?`,
    body: () => {
      const lines = left.map((queue) => line(queue, action === "delete"));
      return [h("p", null, text), h("ul.body", { tabindex: 0 }, lines)];
    },
    ...(action === "delete" && { warnings: () => queueWarnings(queues) }),
    action: sentence(action),
    danger,
    submit: async () => {
      const targets = left.map((queue) => ({
        vhost: queue.vhost,
        name: queue.name,
        // If the user was told that nothing would be lost, the broker makes sure of it.
        if_empty: action === "delete" && deletedMessages(queue) === 0,
      }));
      /** @type {ActionResult[]} */
      const results = await send("POST", api("bellwether", "queue-actions"), {
        action,
        queues: targets,
      });
      onAnswer?.();
      left = left.filter((_, index) => results[index]?.outcome !== "done");
      const summary = `${done} ${counted(queues.length - left.length, "queue")}.`;
      if (left.length === 0) return summary;
      throw new Error([summary, ...failures(results)].join("\n"));
    },
  });
}

/**
 * @param {Queue} queue
 * @param {boolean} withKept
 */
function line(queue, withKept) {
  const messages = storedMessages(queue);
  const kept = withKept && queue.kept ? ` and ${counted(queue.kept.messages, "kept message")}` : "";
  return h(
    "li.row.spread",
    null,
    h("span", null, name(queue.name), queue.vhost !== "/" && muted(" in ", name(queue.vhost))),
    muted(messages === null ? "unknown length" : counted(messages, "message") + kept),
  );
}

/** @param {ActionResult[]} results */
function failures(results) {
  const failed = results.filter(({ outcome }) => outcome !== "done");
  const lines = failed
    .slice(0, EXPLAINED_MAX)
    .map(
      ({ name, outcome, reason }) =>
        `${name}: ${outcome === "unknown" ? "it is unknown whether this took effect: " : ""}${reason}`,
    );
  const rest = failed.length - lines.length;
  return rest > 0 ? [...lines, `${count(rest)} more were not confirmed.`] : lines;
}
