// Searching a queue's messages. Each request scans a part of the queue, so the search shows its
// progress, and the broker does no more work once the page stops asking.

import { button, NO_MESSAGE_SEARCH } from "../components/blocks.js";
import { errorNotice } from "../components/dialog.js";
import { read, textField } from "../components/fields.js";
import { failureReason } from "../components/message.js";
import { api, send } from "../core/api.js";
import { h } from "../core/dom.js";
import { count, counted, isJson } from "../core/format.js";
import { parameter, setQuery } from "../core/router.js";
import { emit } from "../core/signals.js";
import { storedMessages } from "../forms/queues.js";

/**
 * @import { Attributes, Child } from "../core/dom.js"
 * @import { Message, Named, Queue, SearchStep } from "../types.js"
 */

/** The search waits for the user after each batch of this many matches. */
const BATCH = 100;
/** The most messages that one action can take. */
const MATCHES_MAX = 1000;

/**
 * The form of the search that the URL holds.
 * @param {() => void} repeat Runs if the form is submitted unchanged.
 */
export function searchForm(repeat) {
  const keys = Object.keys(NO_MESSAGE_SEARCH);
  const onsubmit = (/** @type {Event & { currentTarget: HTMLFormElement }} */ event) => {
    event.preventDefault();
    const form = new FormData(event.currentTarget);
    if (keys.every((key) => read(form, key) === (parameter(key) ?? ""))) repeat();
    else setQuery({ ...Object.fromEntries(keys.map((key) => [key, read(form, key)])), from: null });
  };
  /** @type {(label: string, key: string, attributes?: Attributes) => Child} */
  const input = (label, key, attributes) =>
    textField(label, key, { ...attributes, current: parameter(key) ?? "" });
  const pair = { pattern: "[^=]+=.*", placeholder: "name=value", title: "name=value" };
  const isIdle = currentFilter() === null;
  return h(
    "form.card-body.filter",
    { role: "search", onsubmit, onreset: () => setQuery(NO_MESSAGE_SEARCH) },
    input("Body contains", "body"),
    input("Message id", "message_id"),
    input("Routing key", "routing_key"),
    input("Header", "header", pair),
    input("Failure reason contains", "failure_contains"),
    h("input", {
      type: "hidden",
      name: "failure_reason",
      value: parameter("failure_reason") ?? "",
    }),
    h(
      "div.row",
      null,
      h("button.button.primary", { type: "submit" }, "Search"),
      h("button.button", { type: "reset", "aria-disabled": isIdle && "true" }, "Clear"),
    ),
  );
}

/** The search that the URL holds, as the API takes it, or `null`. */
export function currentFilter() {
  /** @type {Record<string, unknown>} */
  const filter = {};
  for (const key of ["body", "message_id", "routing_key", "failure_contains"]) {
    if (parameter(key)) filter[key] = parameter(key);
  }
  const [header, ...value] = (parameter("header") ?? "").split("=");
  if (header) filter.headers = { [header.trim()]: unquoted(value.join("=").trim()) };
  // It is quoted, because the empty text stands for the messages without a reason.
  const reason = parameter("failure_reason");
  if (reason) filter.failure_reason = unquoted(reason);
  return Object.keys(filter).length > 0 ? filter : null;
}

/**
 * Reads quotes as the form that publishes a message does.
 * @param {string} text
 * @returns {string}
 */
function unquoted(text) {
  return text.startsWith('"') && isJson(text) ? JSON.parse(text) : text;
}

export class MessageSearch {
  /** @type {Message[]} */
  items = [];
  /** Identifies the log that the offsets of `items` refer to. */
  basis = "";
  #path;
  #filter;
  #scanned = 0;
  /** @type {SearchStep["next"] | undefined} `undefined` at the start, and `null` at the end. */
  #cursor;
  /** @type {AbortController | null} */
  #running = null;
  /** @type {unknown} */
  #error = null;

  /**
   * @param {Named} queue
   * @param {Record<string, unknown>} filter
   */
  constructor({ vhost, name }, filter) {
    this.#path = api("bellwether", "queues", vhost, name, "search");
    this.#filter = filter;
  }

  /** Goes on until the next batch is complete, the queue ends, or the search is stopped. */
  async run() {
    this.#running = new AbortController();
    this.#error = null;
    const { signal } = this.#running;
    const wanted = Math.min(this.items.length + BATCH, MATCHES_MAX);
    try {
      while (this.#cursor !== null && this.items.length < wanted) {
        const order = { ...this.#filter, cursor: this.#cursor, limit: wanted - this.items.length };
        /** @type {SearchStep} */
        const step = await send("POST", this.#path, order);
        if (signal.aborted) return;
        this.items.push(...step.items);
        this.basis ||= step.basis;
        this.#scanned += step.scanned;
        this.#cursor = step.next;
        emit("redraw");
      }
    } catch (error) {
      if (signal.aborted) return;
      this.#error = error;
    }
    this.#running = null;
    emit("redraw");
  }

  stop() {
    this.#running?.abort();
    this.#running = null;
  }

  /** @param {Queue} queue */
  status(queue) {
    const isOver = this.#cursor === null;
    const isFull = this.items.length >= MATCHES_MAX;
    const total = Math.max(storedMessages(queue) ?? 0, this.#scanned);
    const scope = isOver
      ? count(this.#scanned)
      : `the first ${count(this.#scanned)} of ${count(total)}`;
    const reason = this.#filter.failure_reason;
    const toggle = () => {
      if (this.#running) this.stop();
      else this.run();
      emit("redraw");
    };
    return h(
      "div.card-body.stack",
      null,
      h(
        "div.row",
        { role: "status" },
        this.#running &&
          h("progress", { value: this.#scanned, max: total || 1, "aria-label": "Searched" }),
        h("span", null, `Found ${counted(this.items.length, "message")} among ${scope}.`),
        !isOver && !isFull && button(this.#running ? "Stop" : "Continue", toggle, "small"),
        !isOver && isFull && "The page holds no more. Narrow the search, or use the command line.",
      ),
      typeof reason === "string" && h("div", null, "Failure reason: ", failureReason(reason)),
      this.#error !== null && errorNotice(this.#error),
    );
  }
}
