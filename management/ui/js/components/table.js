// Tables. A paged table keeps its search text, order and page in the URL, and the server applies
// them, so its cost does not depend on the length of the list.

import { ApiError, get } from "../core/api.js";
import { h } from "../core/dom.js";
import { count, sentence } from "../core/format.js";
import { hrefWith, parameter, setQuery } from "../core/router.js";
import { button, empty } from "./blocks.js";
import { icon } from "./icons.js";

/**
 * @import { Child } from "../core/dom.js"
 * @import { Query } from "../core/router.js"
 * @import { Paged } from "../types.js"
 */

/**
 * @template T
 * @typedef {object} Column
 * @property {string} title
 * @property {Child} [head] Shown in place of the title.
 * @property {(row: T) => Child} cell
 * @property {string} [style] `number`, and `roomy`, `wide` or `widest` to hide it when narrow.
 * @property {string} [sort] The field that the server sorts by.
 * @property {boolean} [hidden]
 */

const PAGE_SIZE = 50;
const TYPING_PAUSE_MS = 200;

/**
 * @template T
 * @param {T[]} rows
 * @param {(row: T) => unknown[]} identify Values that tell a row from the others.
 * @param {Column<T>[]} columns
 */
export function table(rows, identify, columns) {
  const shown = columns.filter((column) => !column.hidden);
  const body = rows.map((row) =>
    h(
      "tr",
      { key: JSON.stringify(identify(row)) },
      shown.map((column) => h("td", { class: column.style }, column.cell(row))),
    ),
  );
  const head = h("thead", null, h("tr", null, shown.map(header)));
  return h("div.scroller", null, h("table", null, head, h("tbody", null, body)));
}

/**
 * A last column of buttons.
 * @template T
 * @param {(row: T) => Child} buttons
 * @returns {Column<T>}
 */
export function actionColumn(buttons) {
  return { title: "", style: "row-actions", cell: (row) => h("div.row", null, buttons(row)) };
}

/** @param {{ title: string, head?: Child, style?: string, sort?: string }} column */
function header({ title, head, style, sort }) {
  const attributes = { scope: "col", class: style };
  if (head) return h("th", attributes, head);
  if (!sort) return h("th", attributes, title || h("span.for-readers", null, "Actions"));
  const isSorted = order().sort === sort;
  // Figures start with the largest, and names with the first.
  const descends = isSorted ? !order().descending : style?.includes("number");
  const link = hrefWith({ sort, order: descends ? "desc" : null, page: null });
  const [direction, arrow] = order().descending ? ["descending", " ↓"] : ["ascending", " ↑"];
  return h(
    "th",
    { ...attributes, "aria-sort": isSorted && direction },
    h("a", { href: link }, title, isSorted && h("span", { "aria-hidden": "true" }, arrow)),
  );
}

function order() {
  return { sort: parameter("sort") ?? "name", descending: parameter("order") === "desc" };
}

/**
 * Loads the page of a list that the URL selects.
 * @template T
 * @param {string} path
 * @param {AbortSignal} signal
 * @param {Query} [filters]
 * @returns {Promise<Paged<T>>}
 */
export async function loadPage(path, signal, filters) {
  const { sort, descending } = order();
  const query = { page_size: PAGE_SIZE, sort, sort_reverse: `${descending}`, ...filters };
  const search = { name: parameter("q"), use_regex: usesRegex() ? "true" : null };
  try {
    return await getPage(path, signal, { ...query, ...search });
  } catch (error) {
    if (!usesRegex() || !isBadRequest(error)) throw error;
    // Only the server knows its dialect. If it answers without the search, the search was at fault.
    /** @type {Paged<T>} */
    const all = await get(path, signal, { ...query, page: 1, page_size: 1 });
    return invalidPage(all.total_count, error);
  }
}

/**
 * @template T
 * @param {string} path
 * @param {AbortSignal} signal
 * @param {Query} query
 * @returns {Promise<Paged<T>>}
 */
async function getPage(path, signal, query) {
  const page = parameter("page") ?? 1;
  try {
    return await get(path, signal, { ...query, page });
  } catch (error) {
    // The list has shrunk, and that page no longer exists.
    if (page === 1 || !isBadRequest(error)) throw error;
    return get(path, signal, { ...query, page: 1 });
  }
}

/** @param {unknown} error */
function isBadRequest(error) {
  return error instanceof ApiError && error.status === 400;
}

function usesRegex() {
  return parameter("regex") === "true";
}

/**
 * The page for an invalid regular expression. It has no rows, so that no action reaches any.
 * @param {number} total_count
 * @param {unknown} error Its message ends with the reason, after the expression and a colon.
 * @returns {Paged<never>}
 */
function invalidPage(total_count, error) {
  const reason = String(error).split(": ").at(-1) ?? "";
  const invalid = `${sentence(reason).replace(/\.$/, "")}.`;
  return { items: [], page: 1, page_count: 0, filtered_count: 0, total_count, invalid };
}

/**
 * A card with a search box, one page of rows and links to the other pages.
 * @template T
 * @param {Paged<T>} page
 * @param {{ noun: string, whenEmpty: Child, filters?: Child }} texts
 * @param {(rows: T[]) => Child} view
 */
export function pagedCard(page, { noun, whenEmpty, filters }, view) {
  const head = h(
    "div.card-head",
    null,
    h("div.row.search-tools", null, searchBox(noun), regexBox()),
    filters,
  );
  if (page.items.length > 0) return h("section.card", null, head, view(page.items), pager(page));
  const clear = button("Clear search", () => setQuery({ q: null, page: null }));
  const hint = usesRegex()
    ? "The expression matches any part of a name unless it has ^ and $."
    : "The search looks for part of a name.";
  const noMatch = page.invalid
    ? empty("search", "Not a valid regular expression", page.invalid, clear)
    : empty("search", `No ${noun} match`, hint, clear);
  return h("section.card", null, head, parameter("q") ? noMatch : whenEmpty);
}

function regexBox() {
  const onchange = () => setQuery({ regex: usesRegex() ? null : "true", page: null });
  const box = h("input", { type: "checkbox", current: usesRegex(), onchange });
  return h("label.check", { title: "Search with a regular expression" }, box, "Regex");
}

/**
 * Makes a page of a list that was loaded whole.
 * @template T
 * @param {T[]} all
 * @param {(row: T) => string} nameOf
 * @returns {Paged<T>}
 */
export function localPage(all, nameOf) {
  /** @type {RegExp} */
  let wanted;
  try {
    wanted = searchPattern();
  } catch (error) {
    return invalidPage(all.length, error);
  }
  const found = all.filter((row) => wanted.test(nameOf(row)));
  const pages = Math.ceil(found.length / PAGE_SIZE);
  const page = Math.max(1, Math.min(pages, Math.floor(Number(parameter("page"))) || 1));
  const items = found.slice((page - 1) * PAGE_SIZE, page * PAGE_SIZE);
  return { items, page, page_count: pages, filtered_count: found.length, total_count: all.length };
}

/**
 * Whether the URL's search finds any of `names`. An invalid regular expression finds none.
 * @param {string[]} names
 */
export function localMatches(names) {
  return localPage(names, String).filtered_count > 0;
}

function searchPattern() {
  const text = parameter("q") ?? "";
  return new RegExp(usesRegex() ? text : text.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&"), "i");
}

let typing = 0;
addEventListener("hashchange", (event) => {
  // A search that is still pending belongs to the page that was left.
  if (event.oldURL.split("?")[0] !== event.newURL.split("?")[0]) clearTimeout(typing);
});

/** @param {string} noun */
export function searchBox(noun) {
  const oninput = (/** @type {Event & { target: HTMLInputElement }} */ event) => {
    clearTimeout(typing);
    const search = () => setQuery({ q: event.target.value, page: null, from: null });
    typing = setTimeout(search, TYPING_PAUSE_MS);
  };
  const label = `Search ${noun}`;
  const current = parameter("q") ?? "";
  return h(
    "div.search",
    null,
    icon("search"),
    h("input", {
      type: "search",
      placeholder: label,
      "aria-label": label,
      spellcheck: "false",
      current,
      oninput,
    }),
  );
}

/** @param {Paged<unknown>} page */
function pager({ page, page_count, items, filtered_count }) {
  const first = (page - 1) * PAGE_SIZE + 1;
  const link = (/** @type {string} */ label, /** @type {number} */ to) => {
    const target = Math.max(1, Math.min(page_count, to));
    const disabled = target === page && "true";
    return h(
      "a.button.small",
      { href: hrefWith({ page: target }), "aria-disabled": disabled },
      label,
    );
  };
  return h(
    "div.card-foot.row.spread",
    null,
    h(
      "span",
      null,
      `${count(first)}–${count(first + items.length - 1)} of ${count(filtered_count)}`,
    ),
    page_count > 1 &&
      h(
        "nav.row",
        { "aria-label": "Pages" },
        link("First", 1),
        link("Previous", page - 1),
        link("Next", page + 1),
        link("Last", page_count),
      ),
  );
}
