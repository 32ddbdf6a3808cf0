// The blocks that pages are made of: headings, cards, tiles, notices and buttons.

import { ApiError } from "../core/api.js";
import { h } from "../core/dom.js";
import { sentence } from "../core/format.js";
import { hrefWith } from "../core/router.js";
import { icon } from "./icons.js";
import { prose } from "./text.js";

/**
 * @import { Child } from "../core/dom.js"
 * @import { IconName } from "./icons.js"
 * @import { Tone } from "./text.js"
 */

/** The parameters of a search in a queue's messages, cleared. */
export const NO_MESSAGE_SEARCH = {
  body: null,
  message_id: null,
  routing_key: null,
  header: null,
  failure_contains: null,
  failure_reason: null,
};

/**
 * @param {Child} title
 * @param {{ above?: Child, below?: Child, actions?: Child }} [parts]
 */
export function heading(title, { above, below, actions } = {}) {
  return h(
    "header.heading",
    null,
    h(
      "div.heading-text",
      null,
      above && h("div.muted", null, above),
      h("h1", null, title),
      below && h("div.muted", null, below),
    ),
    actions && h("div.row", null, actions),
  );
}

/**
 * @param {string} title
 * @param {Child} aside Shown beside the title.
 * @param {Child[]} content
 */
export function card(title, aside, ...content) {
  const head = h("div.card-head", null, h("h2", null, title), aside);
  return h("section.card", { key: title }, head, content);
}

/** @param {Child[]} content */
export function cardBody(...content) {
  return h("div.card-body.stack", null, content);
}

/** @param {[string, Child][]} figures */
export function tiles(figures) {
  const each = figures.map(([label, value]) =>
    h("div.card.tile", null, h("dt", null, label), h("dd", null, value)),
  );
  return h("dl.tiles", null, each);
}

/**
 * A list of labelled values. Omits those that are absent.
 * @param {[string, Child][]} entries
 */
export function facts(entries) {
  const present = entries.filter(([, value]) => value || value === 0 || value === "");
  return h(
    "dl.facts",
    null,
    present.map(([label, value]) => [h("dt", null, label), h("dd", null, value)]),
  );
}

/**
 * @param {Tone} tone
 * @param {Child[]} content
 */
export function notice(tone, ...content) {
  return h("div.notice", { class: tone }, icon(tone), h("div.notice-text", null, content));
}

/** @param {string[]} lines Messages from the broker. */
export function bullets(lines) {
  return (
    lines.length > 0 &&
    h(
      "ul.bullets",
      null,
      lines.map((line) => h("li", null, prose(line))),
    )
  );
}

/**
 * @param {IconName} symbol
 * @param {string} title
 * @param {Child} [text]
 * @param {Child} [action]
 */
export function empty(symbol, title, text, action) {
  return h(
    "div.empty",
    null,
    icon(symbol),
    h("strong", null, title),
    text && h("p", null, text),
    action,
  );
}

/**
 * Shows the part of a page that was loaded separately, or why it could not be loaded.
 * @template T
 * @param {T | ApiError} result
 * @param {(value: T) => Child} view
 */
export function loaded(result, view) {
  if (!(result instanceof ApiError)) return view(result);
  return empty("warning", "Not available", prose(sentence(result.message)));
}

/**
 * @param {Child} label
 * @param {() => unknown} onclick
 * @param {string} [style] Any of `primary`, `danger`, `small` and `quiet`.
 */
export function button(label, onclick, style) {
  const key = typeof label === "string" ? label : "button";
  return h("button.button", { key, type: "button", class: style, onclick }, label);
}

/**
 * @param {string} label
 * @param {() => unknown} onclick
 */
export function addButton(label, onclick) {
  return button([icon("plus"), label], onclick, "primary");
}

/**
 * A row of buttons of which one is selected.
 * @param {string} label
 * @param {string[]} choices
 * @param {string} selected
 * @param {(choice: string) => void} select
 */
export function segments(label, choices, selected, select) {
  const each = choices.map((choice) =>
    h(
      "button",
      {
        type: "button",
        "aria-pressed": String(choice === selected),
        onclick: () => select(choice),
      },
      choice,
    ),
  );
  return h("div.segments", { role: "group", "aria-label": label }, each);
}

/**
 * Links that set the `tab` parameter.
 * @param {string[]} names
 * @param {string} selected
 */
export function tabs(names, selected) {
  const each = names.map((tab) =>
    h(
      "a",
      {
        href: hrefWith({ tab, from: null, q: null, page: null, ...NO_MESSAGE_SEARCH }),
        "aria-current": tab === selected && "page",
      },
      sentence(tab),
    ),
  );
  return h("nav.tabs", { "aria-label": "Sections" }, each);
}
