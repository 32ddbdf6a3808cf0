// Browsing and searching a queue's messages. The list is a snapshot: it changes only when the user
// asks or acts, so that a message does not vanish while it is being read.

import { button, card, empty, loaded } from "../components/blocks.js";
import { about, body, summary } from "../components/message.js";
import { RowSelection } from "../components/selection.js";
import { muted } from "../components/text.js";
import { api, get } from "../core/api.js";
import { h } from "../core/dom.js";
import { clock, count } from "../core/format.js";
import { parameter, setQuery } from "../core/router.js";
import { mayAny } from "../core/session.js";
import { changeCount, emit } from "../core/signals.js";
import { saveMessages } from "../forms/messages.js";
import { openMove, openRedrive } from "../forms/moves.js";
import { openPublishFile } from "../forms/publish-file.js";
import { confirmRemove } from "../forms/removal.js";
import { confirmRelease } from "../forms/scheduled.js";
import { FailureGroups } from "./queue-failures.js";
import { currentFilter, MessageSearch, searchForm } from "./queue-search.js";

/**
 * @import { ApiError } from "../core/api.js"
 * @import { Access, Chosen, Message, Queue } from "../types.js"
 * @typedef {{ items: Message[], basis: string }} Listed
 * @typedef {Listed & { next: number | null }} Snapshot
 */

export class MessageBrowser {
  #queue;
  #path;
  /** What the snapshot was requested for. */
  #request = "";
  /** @type {Snapshot | ApiError | null} */
  #snapshot = null;
  #readAt = 0;
  /**
   * The `from` of the page before each page that was reached with Next.
   * @type {Map<string, string | null>}
   */
  #previous = new Map();
  /**
   * The offsets of the open messages, each with the body format that the user chose.
   * @type {Map<number, string>}
   */
  #open = new Map();
  /** @type {RowSelection<Message>} */
  #selection = new RowSelection(({ offset, time_ms }) => [offset, time_ms]);
  /** @type {MessageSearch | null} */
  #search = null;
  /** @type {FailureGroups | null} Only if the first page has a message that has failed. */
  #failures = null;

  /**
   * @param {string} vhost
   * @param {string} queue
   */
  constructor(vhost, queue) {
    this.#queue = { vhost, name: queue };
    this.#path = api("bellwether", "queues", vhost, queue, "messages");
  }

  /**
   * @param {Queue} queue
   * @param {Access} may
   */
  view(queue, may) {
    if (this.#request !== currentRequest()) this.#read();
    const snapshot = this.#snapshot;
    const search = this.#search;
    const tools = h(
      "div.row",
      null,
      this.#readAt > 0 && muted(`Read at ${clock(this.#readAt)}, without consuming`),
      button("Refresh", () => this.#read(), "small"),
      may.write && button("Publish a saved file", () => openPublishFile(queue), "small"),
    );
    const form = searchForm(() => this.#read());
    if (search)
      return card("Messages", tools, form, search.status(queue), this.#rows(queue, search));
    const list = snapshot
      ? loaded(snapshot, (page) => this.#list(queue, page))
      : empty("queue", "Reading messages…");
    return [this.#failures?.view(queue), card("Messages", tools, form, list)];
  }

  /** A search must not go on reading the queue after the user has left it. */
  #endSearch = () => {
    this.#search?.stop();
    this.#request = "";
  };

  async #read() {
    const request = currentRequest();
    this.#request = request;
    this.#search?.stop();
    this.#failures?.stop();
    const filter = currentFilter();
    this.#search = filter && new MessageSearch(this.#queue, filter);
    if (this.#search) {
      [this.#snapshot, this.#readAt, this.#failures] = [null, Date.now(), null];
      addEventListener("hashchange", this.#endSearch, { once: true, capture: true });
      return this.#search.run();
    }
    /** @type {Snapshot | ApiError} */
    const snapshot = await get(this.#path, null, { from: parameter("from") }).catch(
      (error) => error,
    );
    if (request !== this.#request) return;
    [this.#snapshot, this.#readAt] = [snapshot, Date.now()];
    const firstPage = "items" in snapshot && !parameter("from") ? snapshot.items : [];
    const hasFailures = firstPage.some((message) => message.death || message.failure_reason);
    this.#failures = hasFailures ? new FailureGroups(this.#queue) : null;
    this.#failures?.run(false);
    emit("redraw");
  }

  /**
   * @param {Queue} queue
   * @param {Snapshot} snapshot
   */
  #list(queue, { items, basis, next }) {
    const from = parameter("from");
    const goNext = () => {
      this.#previous.set(String(next), from);
      setQuery({ from: next });
    };
    return [
      items.length === 0 && empty("queue", from ? "No later messages" : "This queue is empty"),
      this.#rows(queue, { items, basis }),
      (from || next !== null) &&
        h(
          "nav.card-foot.row",
          { "aria-label": "Pages" },
          from && button("First", () => setQuery({ from: null }), "small"),
          from &&
            this.#previous.has(from) &&
            button("Previous", () => setQuery({ from: this.#previous.get(from) }), "small"),
          next !== null && button("Next", goNext, "small"),
        ),
    ];
  }

  /**
   * @param {Queue} queue
   * @param {Listed} listed
   */
  #rows(queue, { items, basis }) {
    const messages = this.#selection.narrowTo(items);
    const label = messages.length > 0 ? `${count(messages.length)} selected` : "Select all";
    return (
      items.length > 0 && [
        h(
          "div.selection.row",
          null,
          h("label.check", null, this.#selection.box(items, "Select all"), label),
          messages.length > 0 && actions(queue, { basis, messages }, "selected"),
        ),
        items.map((message) => this.#message(queue, message, basis)),
      ]
    );
  }

  /**
   * @param {Queue} queue
   * @param {Message} message
   * @param {string} basis
   */
  #message(queue, message, basis) {
    const chosen = { basis, messages: [message] };
    const buttons = actions(queue, chosen, "this message");
    const { offset } = message;
    const choose = (/** @type {string | null} */ format) => {
      if (format === null) this.#open.delete(offset);
      else this.#open.set(offset, format);
      emit("redraw");
    };
    const ontoggle = (/** @type {ToggleEvent} */ event) =>
      choose(event.newState === "open" ? (this.#open.get(offset) ?? "") : null);
    const format = this.#open.get(offset);
    return h(
      "details.message",
      { key: offset, ontoggle },
      summary(message, this.#selection.box([message], `Select message ${offset}`)),
      format !== undefined &&
        h(
          "div.message-detail.columns",
          null,
          body(message, format, choose),
          about(queue, message, buttons),
        ),
    );
  }
}

/**
 * @param {Queue} queue
 * @param {Chosen} chosen
 * @param {string} what
 */
function actions(queue, chosen, what) {
  const deadLetters = { ...chosen, messages: chosen.messages.filter(({ death }) => death) };
  const delayed = {
    ...chosen,
    messages: chosen.messages.filter(({ state }) => state === "retry" || state === "scheduled"),
  };
  const mayMove = mayAny("write", queue.vhost);
  return [
    button(`Save ${what}`, () => saveMessages(queue, chosen), "small"),
    queue.type !== "stream" && [
      delayed.messages.length > 0 &&
        button(`Release ${what}`, () => confirmRelease(queue, delayed), "small"),
      mayMove &&
        deadLetters.messages.length > 0 &&
        button(`Redrive ${what}`, () => openRedrive(queue, deadLetters), "small"),
      mayMove && button(`Move ${what}`, () => openMove(queue, chosen), "small"),
      button(`Remove ${what}`, () => confirmRemove(queue, chosen), "small danger"),
    ],
  ];
}

function currentRequest() {
  return JSON.stringify([parameter("from"), currentFilter(), changeCount()]);
}
