// A queue's messages, counted by their failure reasons. Each request reads a part of the queue, and
// the rest of a large queue is read only if the user asks.

import { button, card, cardBody, NO_MESSAGE_SEARCH } from "../components/blocks.js";
import { errorNotice } from "../components/dialog.js";
import { failureReason } from "../components/message.js";
import { actionColumn, table } from "../components/table.js";
import { badge, chips, muted } from "../components/text.js";
import { api, send } from "../core/api.js";
import { h } from "../core/dom.js";
import { count, counted } from "../core/format.js";
import { setQuery } from "../core/router.js";
import { mayAny } from "../core/session.js";
import { emit } from "../core/signals.js";
import { openRedriveGroup } from "../forms/moves.js";

/**
 * @import { FailureGroup, Named, Queue } from "../types.js"
 * @typedef {{ items: FailureGroup[], ungrouped: number, scanned: number, next: string | null }} Step
 */

/** A reason can hold an id, and then each message has its own. */
const GROUPS_MAX = 1000;
const SHOWN_MAX = 20;

export class FailureGroups {
  #path;
  /** @type {Map<string | null, FailureGroup>} */
  #groups = new Map();
  #ungrouped = 0;
  #scanned = 0;
  /** @type {string | null | undefined} `undefined` at the start, and `null` at the end. */
  #cursor;
  #isRunning = false;
  #readsOn = false;
  /** @type {unknown} */
  #error = null;

  /** @param {Named} queue */
  constructor({ vhost, name }) {
    this.#path = api("bellwether", "queues", vhost, name, "failures");
  }

  /** @param {boolean} toTheEnd Otherwise it makes one request. */
  async run(toTheEnd) {
    [this.#isRunning, this.#readsOn, this.#error] = [true, toTheEnd, null];
    addEventListener("hashchange", this.stop, { once: true, capture: true });
    try {
      do {
        emit("redraw");
        this.#add(await send("POST", this.#path, { cursor: this.#cursor }));
      } while (this.#readsOn && this.#cursor !== null);
    } catch (error) {
      this.#error = error;
    }
    removeEventListener("hashchange", this.stop, { capture: true });
    this.#isRunning = false;
    emit("redraw");
  }

  stop = () => {
    this.#readsOn = false;
  };

  /** @param {Step} step */
  #add({ items, ungrouped, scanned, next }) {
    for (const group of items) {
      const known = this.#groups.get(group.failure_reason);
      if (known) {
        known.messages += group.messages;
        for (const [why, messages] of Object.entries(group.dead_lettered))
          known.dead_lettered[why] = (known.dead_lettered[why] ?? 0) + messages;
      } else if (this.#groups.size < GROUPS_MAX || group.failure_reason === null) {
        this.#groups.set(group.failure_reason, group);
      } else {
        this.#ungrouped += group.messages;
      }
    }
    this.#ungrouped += ungrouped;
    this.#scanned += scanned;
    this.#cursor = next;
  }

  /** @param {Queue} queue */
  view(queue) {
    const all = [...this.#groups.values()].sort((one, two) => two.messages - one.messages);
    const others = all.slice(SHOWN_MAX).reduce((sum, one) => sum + one.messages, this.#ungrouped);
    const isOver = this.#cursor === null;
    const tools = h(
      "div.row",
      null,
      muted(`Among ${isOver ? "" : "the first "}${counted(this.#scanned, "message")}`),
      !isOver && !this.#isRunning && button("Count the rest", () => this.run(true), "small"),
      this.#isRunning && this.#readsOn && button("Stop", this.stop, "small"),
    );
    return card(
      "Failure reasons",
      tools,
      all.length > 0 && groupTable(queue, all.slice(0, SHOWN_MAX)),
      others > 0 &&
        cardBody(`Other reasons: ${counted(others, "message")}. Search for a part of their text.`),
      this.#error !== null && cardBody(errorNotice(this.#error)),
    );
  }
}

/**
 * @param {Queue} queue
 * @param {FailureGroup[]} groups
 */
function groupTable(queue, groups) {
  const quoted = (/** @type {FailureGroup} */ group) => JSON.stringify(group.failure_reason ?? "");
  const show = (/** @type {FailureGroup} */ group) =>
    setQuery({ ...NO_MESSAGE_SEARCH, from: null, failure_reason: quoted(group) });
  const mayRedrive = queue.type !== "stream" && mayAny("write", queue.vhost);
  const identify = (/** @type {FailureGroup} */ group) => [group.failure_reason];
  return table(groups, identify, [
    { title: "Reason", cell: (group) => failureReason(group.failure_reason) },
    { title: "Messages", style: "number", cell: (group) => count(group.messages) },
    {
      title: "Dead-lettered as",
      cell: ({ dead_lettered }) =>
        chips(Object.entries(dead_lettered).map(([why, n]) => badge(`${why} (${count(n)})`))),
    },
    actionColumn((group) => [
      button("Show these", () => show(group), "small"),
      mayRedrive &&
        Object.keys(group.dead_lettered).length > 0 &&
        button("Redrive these", () => openRedriveGroup(queue, group), "small"),
    ]),
  ]);
}
