// A picture of an exchange's bindings: the exchange, then one row for each destination with the
// keys that lead there. After a routing test, the matching rows come first and stand out.

import { h } from "../core/dom.js";
import { counted } from "../core/format.js";
import { hasArguments } from "./bindings.js";
import { icon } from "./icons.js";
import { badge, code, exchangeLink, name, pairs, queueLink, withOuterSpaces } from "./text.js";

/**
 * @import { Child } from "../core/dom.js"
 * @import { Binding, Exchange, Paged, Routing } from "../types.js"
 * @typedef {{ type: "queue" | "exchange", name: string, keys: Child[], matched: boolean }} Row
 */

const ROWS_MAX = 12;
const KEYS_MAX = 3;

/**
 * @param {Exchange} exchange
 * @param {Paged<Binding>} bindings
 * @param {string | undefined} alternate
 * @param {Routing | null} routing
 */
export function diagram(exchange, bindings, alternate, routing) {
  const all = destinations(exchange, bindings.items, routing);
  if (alternate) {
    const matched = routing?.alternate === alternate;
    all.push({ type: "exchange", name: alternate, keys: [badge("no match")], matched });
  }
  const rows = all.toSorted((a, b) => Number(b.matched) - Number(a.matched)).slice(0, ROWS_MAX);
  const links = rows.map(({ matched }, index) => {
    const y = ((index + 0.5) / rows.length) * 100;
    return h("path.link", { class: matched && "matched", d: `M0,50C50,50 50,${y} 100,${y}` });
  });
  const isPartial = all.length > rows.length || bindings.total_count > bindings.items.length;
  return [
    h(
      "figure.diagram",
      { "aria-label": "Bindings" },
      h("div.node", null, icon("exchange"), name(exchange.name)),
      h(
        "div.diagram-links",
        null,
        h(
          "svg",
          { viewBox: "0 0 100 100", preserveAspectRatio: "none", "aria-hidden": "true" },
          links.reverse(),
        ),
      ),
      h(
        "ul.diagram-rows",
        null,
        rows.map((one) => row(exchange.vhost, one, routing !== null)),
      ),
    ),
    isPartial &&
      h(
        "p.hint",
        null,
        `The picture shows some of the ${counted(bindings.total_count, "binding")}. The table below has all.`,
      ),
  ];
}

/**
 * @param {Exchange} exchange
 * @param {Binding[]} bindings
 * @param {Routing | null} routing
 */
function destinations(exchange, bindings, routing) {
  /** @type {Map<string, Row>} */
  const rows = new Map();
  // A match is drawn even if its binding is on another page of the table.
  for (const { destination_type: type, destination: name } of routing?.matched ?? []) {
    rows.set(`${type} ${name}`, { type, name, keys: [], matched: true });
  }
  for (const binding of bindings) {
    const { destination_type: type, destination, routing_key } = binding;
    const id = `${type} ${destination}`;
    const entry = rows.get(id) ?? { type, name: destination, keys: [], matched: false };
    rows.set(id, entry);
    if (hasArguments(binding)) entry.keys.push(pairs(binding.arguments));
    else if (exchange.type !== "fanout")
      entry.keys.push(code(withOuterSpaces(routing_key) || '""'));
  }
  return [...rows.values()];
}

/**
 * @param {string} vhost
 * @param {Row} row
 * @param {boolean} isTested
 */
function row(vhost, { type, name, keys, matched }, isTested) {
  const link = type === "queue" ? queueLink(vhost, name) : exchangeLink(vhost, name);
  return h(
    "li.diagram-row",
    { key: `${type} ${name}`, class: isTested && (matched ? "matched" : "missed") },
    h(
      "div.diagram-keys",
      null,
      keys.slice(0, KEYS_MAX),
      keys.length > KEYS_MAX && code(`+${keys.length - KEYS_MAX}`),
    ),
    h("div.node", null, icon(type), link),
  );
}
