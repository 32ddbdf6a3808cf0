// The cluster: each broker's load, draining, replica moves, and the timeline of elections.

import { bar, movesCard, usageFacts } from "../components/balance.js";
import { button, card, cardBody, facts, heading, loaded, notice } from "../components/blocks.js";
import { degradedBadge, degradedTone } from "../components/degraded.js";
import { openDialog } from "../components/dialog.js";
import { timeline } from "../components/elections.js";
import { checkbox } from "../components/fields.js";
import { issueRow, loadIssues } from "../components/issues.js";
import { badge, chips, muted, name } from "../components/text.js";
import { zooKeeperCard } from "../components/zookeeper.js";
import { api, attempt, get, send } from "../core/api.js";
import { h } from "../core/dom.js";
import { bytes, count, counted, duration, sentence, UNKNOWN } from "../core/format.js";
import { page } from "../core/page.js";
import { href, scope } from "../core/router.js";
import { has } from "../core/session.js";
import { emit } from "../core/signals.js";

/**
 * @import { ApiError } from "../core/api.js"
 * @import { Balance, Broker, Cluster, Election, Issue } from "../types.js"
 */

const ELECTIONS_MAX = 500;

/** No dialog covers the button Drain yet, so a double click would open two. */
let isPreviewing = false;

export function clusterPage() {
  const health = new Health();
  return page(
    "Cluster",
    (signal) => {
      health.refresh();
      return load(signal);
    },
    (data) => view(data, health),
  );
}

/** The issues load on their own, because a silent broker delays them by seconds. */
class Health {
  /** @type {Issue[]} */
  #issues = [];
  #isLoading = false;

  async refresh() {
    if (this.#isLoading) return;
    this.#isLoading = true;
    this.#issues = await loadIssues(null).catch((/** @type {Error} */ error) => [
      { severity: "warning", text: `Health is unknown: ${error.message}`, count: 0, queues: [] },
    ]);
    this.#isLoading = false;
    emit("redraw");
  }

  view() {
    const rows = this.#issues.map(issueRow);
    return rows.length > 0 && card("Needs attention", null, h("ul", null, rows));
  }
}

/**
 * @param {AbortSignal} signal
 * @returns {Promise<[Cluster, Balance | ApiError, Election[] | ApiError]>}
 */
function load(signal) {
  return Promise.all([
    get(api("bellwether", "cluster"), signal),
    attempt(get(api("bellwether", "balance"), signal)),
    attempt(get(api("bellwether", "elections", scope()), signal, { limit: ELECTIONS_MAX })),
  ]);
}

/**
 * @param {[Cluster, Balance | ApiError, Election[] | ApiError]} data
 * @param {Health} health
 */
function view([cluster, balance, elections], health) {
  const live = cluster.brokers.filter((broker) => broker.live).length;
  const below = `${live} of ${counted(cluster.brokers.length, "broker")} live. Broker ${cluster.serving} serves this page.`;
  const vhost = scope();
  return [
    heading("Cluster", { below }),
    !cluster.coordinator_connected &&
      notice(
        "critical",
        "The coordinator cannot be reached. Elections and declarations wait, and this page may be out of date.",
      ),
    health.view(),
    h(
      "div.brokers",
      null,
      cluster.brokers.map((broker) => brokerCard(broker, cluster.brokers, balance)),
    ),
    zooKeeperCard(cluster),
    movesCard(balance),
    card(
      "Elections",
      vhost && muted("In virtual host ", name(vhost)),
      loaded(elections, (all) => [
        cardBody(timeline(all)),
        all.length === ELECTIONS_MAX &&
          h("p.card-foot", null, `Only the latest ${ELECTIONS_MAX} elections are counted.`),
      ]),
    ),
  ];
}

/**
 * @param {Broker} broker
 * @param {Broker[]} all
 * @param {Balance | ApiError} balance
 */
function brokerCard(broker, all, balance) {
  const total = all.reduce((sum, one) => sum + one.leaderships, 0);
  const led = href(["queues"], { leader: broker.id, vhost: null });
  const memory =
    typeof broker.memory_used === "number" &&
    `${bytes(broker.memory_used)} of ${bytes(broker.memory_limit)}`;
  const descriptors =
    typeof broker.fd_used === "number" && `${count(broker.fd_used)} of ${count(broker.fd_total)}`;
  return card(
    `Broker ${broker.id}`,
    status(broker),
    cardBody(
      h(
        "div.field",
        null,
        h(
          "div.row.spread",
          null,
          h("a", { href: led }, `Leads ${counted(broker.leaderships, "queue")}`),
          muted(counted(broker.replicas, "replica")),
        ),
        bar(broker.leaderships, total),
      ),
      broker.degraded.map((one) => notice(degradedTone(one), one.evidence)),
      facts([
        ["Rack", broker.rack && name(broker.rack)],
        ["Address", broker.address ?? UNKNOWN],
        ["Connections", count(broker.connections)],
        ["Memory", memory || UNKNOWN],
        ["File descriptors", descriptors || UNKNOWN],
        ...usageFacts(broker.id, balance),
        ["Free disk", bytes(broker.disk_free)],
        ["Uptime", duration(broker.uptime_ms)],
        ["Version", broker.version ?? UNKNOWN],
      ]),
      has("administrator") &&
        h(
          "div.row",
          null,
          broker.drain
            ? button("End drain", () => confirmUndrain(broker), "small")
            : button("Drain", () => confirmDrain(broker, all), "small"),
        ),
    ),
  );
}

/** @param {Broker} broker */
function status({ live, responds, drain, leaderships, replicas, degraded }) {
  const left = leaderships + (drain === "replicas" ? replicas : 0);
  const health = responds
    ? degraded.length === 0 && badge("Live", "good")
    : badge(live ? "Not responding" : "Down", "critical");
  const draining = drain && badge(left > 0 ? "Draining" : "Drained", "warning");
  return chips(draining, ...degraded.map(degradedBadge), health);
}

/**
 * @param {Broker} broker
 * @param {Broker[]} all
 */
async function confirmDrain({ id, leaderships, replicas }, all) {
  if (isPreviewing) return;
  isPreviewing = true;
  /** @type {{ warning: string | null }} */
  const { warning } = await get(api("bellwether", "brokers", id, "drain")).catch((error) => ({
    warning: `It is unknown whether stopping broker ${id} would halt queues: ${error.message}`,
  }));
  isPreviewing = false;
  const hasSuccessor = all.some((other) => other.id !== id && other.live && !other.drain);
  openDialog({
    title: `Drain broker ${id}?`,
    body: () => [
      h(
        "p",
        null,
        "Other brokers take over its ",
        h("strong", null, counted(leaderships, "leadership")),
        warning ? "." : ", so that it can be stopped for maintenance.",
        " No message is lost, and its clients stay connected.",
      ),
      warning && notice("critical", sentence(warning)),
      checkbox(
        `Move its ${counted(replicas, "replica")} too`,
        "replicas",
        false,
        "before removing the broker for good",
      ),
      !hasSuccessor &&
        notice("warning", "No other broker is live and undrained, so nothing can move yet."),
    ],
    action: "Drain",
    submit: async ({ form }) => {
      await send("PUT", api("bellwether", "brokers", id, "drain"), {
        replicas: form.has("replicas"),
      });
      return `Draining broker ${id}.`;
    },
  });
}

/** @param {Broker} broker */
function confirmUndrain({ id }) {
  openDialog({
    title: `End the drain of broker ${id}?`,
    body: () =>
      h("p", null, "It will take leaderships and replicas again, even if it was retired."),
    action: "End drain",
    submit: async () => {
      await send("DELETE", api("bellwether", "brokers", id, "drain"));
      return `Broker ${id} is back in service.`;
    },
  });
}
