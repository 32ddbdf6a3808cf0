// Browsing a queue's messages. The list is a snapshot: it changes only when the user asks or acts,
// so that a message does not vanish while it is being read.

import { button, card, empty, facts, loaded, segments } from "../components/blocks.js";
import { icon } from "../components/icons.js";
import { badge, chips, code, exchangeLink, muted, name, queueLink } from "../components/text.js";
import { ApiError, api, get } from "../core/api.js";
import { h } from "../core/dom.js";
import { age, bytes, clock, dateTime, hexDump, indentJson, plain } from "../core/format.js";
import { parameter, setQuery } from "../core/router.js";
import { changeCount, emit } from "../core/signals.js";
import { openMove, openRedrive } from "../forms/moves.js";

/**
 * @import { Child } from "../core/dom.js"
 * @import { Message, Queue } from "../types.js"
 * @typedef {{ items: Message[], next: number | null }} Snapshot
 */

const PREVIEW_LETTERS = 200;

export class MessageBrowser {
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

  /**
   * @param {string} vhost
   * @param {string} queue
   */
  constructor(vhost, queue) {
    this.#path = api("bellwether", "queues", vhost, queue, "messages");
  }

  /** @param {Queue} queue */
  view(queue) {
    if (this.#request !== currentRequest()) this.#read();
    const snapshot = this.#snapshot;
    const tools = h(
      "div.row",
      null,
      snapshot && muted(`Read at ${clock(this.#readAt)}, without consuming`),
      button("Refresh", () => this.#read(), "small"),
    );
    const list = snapshot
      ? loaded(snapshot, (page) => this.#list(queue, page))
      : empty("queue", "Reading messages…");
    return card("Messages", tools, list);
  }

  async #read() {
    const request = currentRequest();
    this.#request = request;
    /** @type {Snapshot | ApiError} */
    const snapshot = await get(this.#path, null, { from: parameter("from") }).catch(
      (error) => error,
    );
    if (request !== this.#request) return;
    [this.#snapshot, this.#readAt] = [snapshot, Date.now()];
    emit("redraw");
  }

  /**
   * @param {Queue} queue
   * @param {Snapshot} snapshot
   */
  #list(queue, { items, next }) {
    const from = parameter("from");
    const goNext = () => {
      this.#previous.set(String(next), from);
      setQuery({ from: next });
    };
    return [
      items.length === 0 && empty("queue", from ? "No later messages" : "This queue is empty"),
      items.map((message) => this.#message(queue, message)),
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
   * @param {Message} message
   */
  #message(queue, message) {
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
      summary(message),
      format !== undefined &&
        h("div.message-detail.columns", null, body(message, format, choose), about(queue, message)),
    );
  }
}

function currentRequest() {
  return `${parameter("from")} ${changeCount()}`;
}

/** @param {Message} message */
function summary(message) {
  const text = message.body_decoded ?? message.body_text ?? message.body_hex ?? "";
  return h(
    "summary",
    null,
    icon("chevron"),
    muted(`#${message.offset}`),
    h("span.preview", null, text.slice(0, PREVIEW_LETTERS) || muted("empty")),
    chips(
      message.death && badge(message.death.reason, "warning"),
      message.redelivered && badge("redelivered"),
    ),
    h("span.muted.number.roomy", null, bytes(message.bytes)),
    h("span.muted.number.roomy", null, `${age(message.time_ms)} ago`),
  );
}

/**
 * @param {Message} message
 * @param {string} chosen
 * @param {(format: string) => void} choose
 */
function body({ body_text, body_hex, body_decoded, truncated, bytes: size }, chosen, choose) {
  const encoded = () =>
    Array.from(new TextEncoder().encode(body_text), (byte) => byte.toString(16).padStart(2, "0"));
  const json = body_text === undefined ? null : indentJson(body_text);
  /** @type {Record<string, () => string>} */
  const formats = {};
  if (body_decoded) formats.MessagePack = () => indentJson(body_decoded) ?? body_decoded;
  if (json) formats.JSON = () => json;
  if (body_text !== undefined) formats.Text = () => body_text;
  formats.Hex = () => hexDump(body_hex ?? encoded().join(""));
  const format = chosen || (Object.keys(formats)[0] ?? "");
  return h(
    "div.stack",
    null,
    h(
      "div.row",
      null,
      segments("Body format", Object.keys(formats), format, choose),
      truncated && muted(`The first 32 KiB of ${bytes(size)}`),
    ),
    h("pre.body", { tabindex: 0, class: format === "Hex" && "hex" }, formats[format]?.()),
  );
}

/**
 * @param {Queue} queue
 * @param {Message} message
 */
function about(queue, message) {
  const { death, headers, properties } = message;
  /** @type {(values: Record<string, unknown>) => [string, Child][]} */
  const rows = (values) =>
    Object.entries(values).map(([key, value]) => [
      key,
      code(indentJson(plain(value)) ?? plain(value)),
    ]);
  return h(
    "div.stack",
    null,
    facts([
      ["Arrived", dateTime(message.time_ms)],
      ["Due", message.due_ms !== null && dateTime(message.due_ms)],
      ["Exchange", exchangeLink(queue.vhost, message.exchange)],
      ["Routing key", name(message.routing_key)],
      ["Requeues", message.requeues || null],
      ["Dead letter from", death && [queueLink(queue.vhost, death.queue), ` (${death.reason})`]],
      ...rows(properties),
    ]),
    Object.keys(headers).length > 0 && [h("h3", null, "Headers"), facts(rows(withDates(headers)))],
    h(
      "div.row",
      null,
      death && button("Redrive this message", () => openRedrive(queue, message), "small"),
      button("Move this message", () => openMove(queue, message), "small"),
    ),
  );
}

/**
 * The headers, with the Unix milliseconds in `x-death` as dates. Each value is JSON text.
 * @param {Record<string, string>} headers
 */
function withDates(headers) {
  const dated = headers["x-death"]?.replace(
    /([{,]"(?:last-)?time":)(\d{1,15})(?=[,}])/g,
    (_, key, ms) => key + JSON.stringify(dateTime(Number(ms))),
  );
  return dated === undefined ? headers : { ...headers, "x-death": dated };
}
