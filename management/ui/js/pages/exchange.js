// One exchange: a picture and a table of its bindings, a test of where a message would go, and the
// messages that wait in it if it is a delayed exchange.

import { bindingTable } from "../components/bindings.js";
import { button, card, cardBody, empty, heading, notice, tiles } from "../components/blocks.js";
import { deduplicationCard } from "../components/deduplication.js";
import { diagram } from "../components/diagram.js";
import { errorNotice } from "../components/dialog.js";
import { fields, pairsField, read, readPairs, textField } from "../components/fields.js";
import { loadScheduled, scheduledCard } from "../components/scheduled.js";
import { rateAndTotal } from "../components/shared.js";
import { loadPage, localPage, pagedCard } from "../components/table.js";
import {
  badge,
  chips,
  DEFAULT_EXCHANGE,
  exchangeLink,
  muted,
  name,
  queueLink,
} from "../components/text.js";
import { api, get, send } from "../core/api.js";
import { h } from "../core/dom.js";
import { counted } from "../core/format.js";
import { page } from "../core/page.js";
import { href } from "../core/router.js";
import { loadAccess, mayAny, permittedVhosts } from "../core/session.js";
import { emit } from "../core/signals.js";
import { openBind } from "../forms/bindings.js";
import { confirmDeleteExchange, DELAYED_TYPE } from "../forms/exchanges.js";
import { openPublish } from "../forms/publish.js";
import { exchangeFlags } from "./exchanges.js";

/**
 * @import { Child } from "../core/dom.js"
 * @import { Access, Binding, Exchange, Paged, RoutingTest } from "../types.js"
 */

const TYPING_PAUSE_MS = 200;
const NAMED_MAX = 20;
const DELAY_QUEUE_PREFIX = "amq.bellwether.delayed.";

/**
 * @param {string} vhost
 * @param {string} exchange
 */
export function exchangePage(vhost, exchange) {
  const tester = new RoutingTester(vhost, exchange);
  return page(
    exchange,
    (signal) => {
      // The answer depends on bindings that this page does not show.
      tester.repeat();
      return load(vhost, exchange, signal);
    },
    (data) => view(data, tester),
  );
}

/**
 * @param {string} vhost
 * @param {string} name
 * @param {AbortSignal} signal
 */
async function load(vhost, name, signal) {
  // The default exchange has a binding for every queue.
  const isDefault = name === DEFAULT_EXCHANGE;
  const bindings = api("exchanges", vhost, name, "bindings");
  /** @type {[Exchange, Access, Paged<Binding>, Binding[]]} */
  const [exchange, access, outgoing, incoming] = await Promise.all([
    get(api("exchanges", vhost, name), signal),
    loadAccess(vhost, name, signal),
    isDefault ? localPage([], String) : loadPage(`${bindings}/source`, signal),
    isDefault ? [] : get(`${bindings}/destination`, signal),
  ]);
  const showsScheduled =
    exchange.type === DELAYED_TYPE &&
    ((access.read && access.write) ||
      (await loadAccess(vhost, DELAY_QUEUE_PREFIX + name, signal)).read);
  const scheduled =
    showsScheduled && (await loadScheduled({ kind: "exchanges", vhost, name }, signal));
  return { exchange: { ...exchange, name }, access, outgoing, incoming, scheduled };
}

/**
 * @param {Awaited<ReturnType<typeof load>>} data
 * @param {RoutingTester} tester
 */
function view({ exchange, access, outgoing, incoming, scheduled }, tester) {
  const { vhost, policy } = exchange;
  const above = [
    h("a", { href: href(["exchanges"]) }, "Exchanges"),
    " in virtual host ",
    name(vhost),
  ];
  const title = h(
    "span.row",
    null,
    name(exchange.name),
    badge(exchange.type, "accent"),
    exchange.type === DELAYED_TYPE && badge(String(exchange.arguments["x-delayed-type"]), "accent"),
    exchangeFlags(exchange),
  );
  const hint = muted("This test publishes nothing");
  return [
    heading(title, {
      above,
      below: policy && ["Policy ", name(policy)],
      actions: actions(exchange, access, outgoing.total_count),
    }),
    figures(exchange),
    deduplicationCard(exchange.deduplication, exchange.arguments, "x-"),
    scheduled && scheduledCard({ kind: "exchanges", vhost, name: exchange.name }, scheduled),
    card("Where would a message go?", hint, cardBody(tester.view())),
    card("Bindings", null, picture(exchange, outgoing, tester)),
    outgoing.total_count > 0 &&
      pagedCard(outgoing, { noun: "bindings", whenEmpty: null }, (rows) =>
        bindingTable(rows, "destination", access.read && mayAny("write", vhost)),
      ),
    incoming.length > 0 &&
      card(
        "Receives from",
        null,
        bindingTable(incoming, "source", access.write && mayAny("read", vhost)),
      ),
  ];
}

/** @param {Exchange} exchange */
function figures({ message_stats: stats }) {
  return [
    Boolean(stats?.drop_unroutable_details?.rate) &&
      notice(
        "warning",
        "This exchange is dropping messages that reach no queue. Check the publishers' routing keys against the bindings.",
      ),
    tiles([
      ["Published", rateAndTotal(stats, "publish_in")],
      ["To queues", rateAndTotal(stats, "publish_out")],
      ["Unroutable, dropped", rateAndTotal(stats, "drop_unroutable")],
      ["Unroutable, returned", rateAndTotal(stats, "return_unroutable")],
    ]),
  ];
}

/**
 * @param {Exchange} exchange
 * @param {Access} may
 * @param {number} bindings
 */
function actions(exchange, may, bindings) {
  const { vhost, name } = exchange;
  if (name === DEFAULT_EXCHANGE) {
    return (
      permittedVhosts("write").includes(vhost) &&
      button("Publish", () => openPublish(vhost, ""), "primary")
    );
  }
  const publish = () => openPublish(vhost, name, { isDelayed: exchange.type === DELAYED_TYPE });
  return [
    may.write && !exchange.internal && button("Publish", publish, "primary"),
    may.read &&
      mayAny("write", vhost) &&
      button("Add binding", () => openBind(vhost, { source: name })),
    may.configure &&
      !name.startsWith("amq.") &&
      button("Delete", () => confirmDeleteExchange(exchange, bindings), "danger"),
  ];
}

/**
 * @param {Exchange} exchange
 * @param {Paged<Binding>} bindings
 * @param {RoutingTester} tester
 */
function picture(exchange, bindings, tester) {
  if (exchange.name === DEFAULT_EXCHANGE) {
    return empty(
      "exchange",
      "Every queue is bound by its name",
      "The default exchange delivers a message to the queue that its routing key names.",
    );
  }
  const first = tester.firstStep();
  const declared = exchange.arguments["alternate-exchange"];
  const alternate = first?.alternate ?? (typeof declared === "string" ? declared : undefined);
  if (bindings.total_count === 0 && !alternate)
    return empty("exchange", "No bindings", "Bind a queue to receive this exchange's messages.");
  return cardBody(diagram(exchange, bindings, alternate, first));
}

class RoutingTester {
  #vhost;
  #path;
  /** @type {FormData | null} */
  #form = null;
  /** @type {RoutingTest | Error | null} */
  #result = null;
  #timer = 0;

  /**
   * @param {string} vhost
   * @param {string} exchange
   */
  constructor(vhost, exchange) {
    this.#vhost = vhost;
    this.#path = api("bellwether", "exchanges", vhost, exchange, "route");
  }

  firstStep() {
    return this.#result instanceof Error ? null : (this.#result?.steps[0] ?? null);
  }

  repeat() {
    if (this.#form) this.#schedule(this.#form);
  }

  view() {
    const test = (/** @type {Event & { currentTarget: HTMLFormElement }} */ event) => {
      event.preventDefault();
      this.#schedule(new FormData(event.currentTarget));
    };
    const result = this.#result;
    return [
      h(
        "form",
        { oninput: test, onsubmit: test },
        fields(
          textField("Routing key", "key", { placeholder: "order.created.eu" }),
          pairsField("Headers", "headers", "region = eu"),
        ),
      ),
      h(
        "div",
        { "aria-live": "polite", hidden: !result },
        result instanceof Error ? errorNotice(result) : result && outcome(this.#vhost, result),
      ),
    ];
  }

  /** @param {FormData} form */
  #schedule(form) {
    this.#form = form;
    clearTimeout(this.#timer);
    this.#timer = setTimeout(async () => {
      const result = await this.#ask(form).catch((/** @type {Error} */ error) => error);
      if (form !== this.#form) return;
      this.#result = result;
      emit("redraw");
    }, TYPING_PAUSE_MS);
  }

  /**
   * @param {FormData} form
   * @returns {Promise<RoutingTest>}
   */
  async #ask(form) {
    const headers = readPairs(read(form, "headers"));
    return send("POST", this.#path, { routing_key: read(form, "key"), headers });
  }
}

/**
 * @param {string} vhost
 * @param {RoutingTest} result
 */
function outcome(vhost, { queues, steps }) {
  const list = (/** @type {Child[]} */ links) =>
    chips(
      links
        .slice(0, NAMED_MAX)
        .map((link, index) => h("span", null, link, index < links.length - 1 && ",")),
      links.length > NAMED_MAX && "…",
    );
  const through = steps.slice(1).map(({ exchange }) => exchangeLink(vhost, exchange));
  const verdict =
    queues.length > 0 ? `It reaches ${counted(queues.length, "queue")}: ` : "It reaches no queue.";
  return notice(
    queues.length > 0 ? "good" : "warning",
    h("p", null, h("strong", null, verdict), list(queues.map((queue) => queueLink(vhost, queue)))),
    through.length > 0 && h("p.muted", null, "Through ", list(through)),
  );
}
