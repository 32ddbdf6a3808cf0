// The overview: what needs attention, then totals, brokers, rates and backlog.

import { card, empty, heading, loaded, notice, tiles } from "../components/blocks.js";
import { historyCharts, historyQuery, rangeSelector } from "../components/history.js";
import { icon } from "../components/icons.js";
import { issueRow, loadIssues } from "../components/issues.js";
import { loadResources, resourcesCard } from "../components/resources.js";
import { figure, oldest, rateAndTotal, vhostColumn } from "../components/shared.js";
import { table } from "../components/table.js";
import { exchangeLink, muted, name, queueLink } from "../components/text.js";
import { ApiError, api, attempt, get } from "../core/api.js";
import { h } from "../core/dom.js";
import { count, counted, rate, UNKNOWN } from "../core/format.js";
import { page } from "../core/page.js";
import { href, scope } from "../core/router.js";
import { has } from "../core/session.js";

/**
 * @import { Resources } from "../components/resources.js"
 * @import { Child } from "../core/dom.js"
 * @import { Figure } from "../core/format.js"
 * @import { Dropping, Issue, Overview, Paged, Queue, VirtualHost } from "../types.js"
 */

/** The queues that are examined for a backlog. */
const EXAMINED = 20;
const LISTED = 6;
const NAMED = 5;
/** A backlog counts as stuck once its oldest message has waited this long. */
const OLD_SECONDS = 300;

export function overviewPage() {
  return page("Overview", load, view);
}

/** @param {AbortSignal} signal */
async function load(signal) {
  const longest = { page: 1, page_size: EXAMINED, sort: "messages_ready", sort_reverse: "true" };
  // A stream keeps the messages that have been read, so its length is no backlog.
  const backlogs = { ...longest, without_streams: "true" };
  /** @type {[Overview, Paged<Queue> | ApiError, Issue[] | ApiError, Resources | false]} */
  const [totals, queues, issues, resources] = await Promise.all([
    loadTotals(signal),
    attempt(get(api("queues", scope()), signal, backlogs)),
    attempt(has("monitoring") ? loadIssues(signal) : loadUnhealthy(signal)),
    has("monitoring") && loadResources(signal),
  ]);
  return { totals, queues, issues, resources };
}

/**
 * @param {AbortSignal} signal
 * @returns {Promise<Overview>}
 */
async function loadTotals(signal) {
  if (scope() === null) return get(api("overview"), signal, historyQuery());
  /** @type {VirtualHost} */
  const vhost = await get(api("vhosts", scope()), signal, historyQuery());
  return { ...vhost, queue_totals: vhost };
}

/**
 * The issues that a user without the monitoring tag can see.
 * @param {AbortSignal} signal
 * @returns {Promise<Issue[]>}
 */
async function loadUnhealthy(signal) {
  /** @type {Paged<Queue>} */
  const found = await get(api("queues", scope()), signal, {
    page: 1,
    page_size: NAMED,
    unhealthy: "true",
  });
  const text = `Queues that are not fully available: ${count(found.filtered_count)}`;
  if (found.filtered_count === 0) return [];
  return [{ severity: "warning", text, count: found.filtered_count, queues: found.items }];
}

/** @param {Awaited<ReturnType<typeof load>>} data */
function view({ totals, queues, issues, resources }) {
  const vhost = scope();
  const all = h(
    "a",
    { href: href(["queues"], { sort: "messages_ready", order: "desc" }) },
    "All queues",
  );
  return [
    heading("Overview", {
      below: vhost ? ["Virtual host ", name(vhost)] : ["Cluster ", name(totals.cluster_name ?? "")],
      actions: rangeSelector(),
    }),
    attention(issues, queues, totals.dropping_exchanges ?? []),
    figures(totals),
    resources && resourcesCard(resources),
    historyCharts(totals.queue_totals, totals.message_stats),
    card("Longest queues", all, loaded(queues, longestQueues)),
  ];
}

/**
 * @param {Issue[] | ApiError} issues
 * @param {Paged<Queue> | ApiError} queues
 * @param {Dropping[]} dropping
 */
function attention(issues, queues, dropping) {
  const failures = [issues, queues].filter((part) => part instanceof ApiError);
  const unknown = failures
    .slice(0, 1)
    .map(({ message }) => warning(`Health is unknown: ${message}`, []));
  // The API lists causes before effects. Its order stays, and the backlog hints follow it.
  const all = [
    ...unknown,
    ...(issues instanceof ApiError ? [] : issues),
    ...(queues instanceof ApiError ? [] : backlogIssues(queues.items)),
  ];
  const rows = [...all.map(issueRow), ...dropping.slice(0, NAMED).map(droppingRow)];
  if (rows.length === 0) return notice("good", h("strong", null, "Nothing needs attention."));
  return card("Needs attention", null, h("ul", null, rows));
}

/** @param {Queue[]} queues */
function backlogIssues(queues) {
  const waiting = queues.filter((one) => one.messages_ready);
  const idle = waiting.filter((queue) => queue.consumers === 0);
  const isOld = (/** @type {Queue} */ queue) => (queue.head_message_age ?? 0) > OLD_SECONDS;
  // A delayed message may be the oldest one.
  const slow = waiting.filter(
    (queue) => queue.consumers && !queue.messages_delayed && isOld(queue),
  );
  return [
    warning("Messages are waiting, and no consumer is attached", idle),
    warning("Consumers are more than 5 minutes behind", slow),
  ].filter((issue) => issue.count > 0);
}

/**
 * @param {string} text
 * @param {Queue[]} queues
 * @returns {Issue}
 */
function warning(text, queues) {
  return { severity: "warning", text, count: queues.length, queues: queues.slice(0, NAMED) };
}

/** @param {Dropping} exchange */
function droppingRow(exchange) {
  return h(
    "li.issue.warning",
    null,
    icon("warning"),
    h(
      "p",
      null,
      `Unroutable messages are being dropped, at ${rate(exchange.rate)}`,
      muted(" — "),
      exchangeLink(exchange.vhost, exchange.name),
      exchange.vhost !== scope() && muted(" in ", name(exchange.vhost)),
    ),
  );
}

/** @param {Overview} totals */
function figures({ queue_totals, object_totals, message_stats, unanswered_nodes }) {
  const queues_unknown = queue_totals?.queues_unknown;
  // A sum that lacks some queues or brokers is a lower bound.
  const sum = (/** @type {Figure} */ value, /** @type {unknown} */ isPartial) => {
    if (!isPartial) return count(value);
    return value ? `≥ ${count(value)}` : UNKNOWN;
  };
  /** @type {[string, Child][]} */
  const returned = message_stats?.return_unroutable
    ? [["Unroutable, returned", rateAndTotal(message_stats, "return_unroutable")]]
    : [];
  return [
    tiles([
      ["Ready", sum(queue_totals?.messages_ready, queues_unknown)],
      ["Unacked", sum(queue_totals?.messages_unacknowledged, queues_unknown)],
      ["Queues", count(object_totals?.queues)],
      ["Consumers", sum(object_totals?.consumers, queues_unknown)],
      ["Connections", sum(object_totals?.connections, unanswered_nodes?.length)],
      ["Unroutable, dropped", rateAndTotal(message_stats, "drop_unroutable")],
      ...returned,
    ]),
    queues_unknown
      ? h(
          "p.hint",
          null,
          `The totals lack ${counted(queues_unknown, "queue")} whose figures are unknown.`,
        )
      : null,
  ];
}

/** @param {Paged<Queue>} queues */
function longestQueues({ items, total_count }) {
  if (items.length === 0 && total_count > 0) return empty("queue", "There are only streams");
  if (items.length === 0) {
    const start = h("a.button", { href: href(["queues"]) }, "Go to queues");
    return empty(
      "queue",
      "No queues yet",
      "Queues appear when an application declares them.",
      start,
    );
  }
  return table(items.slice(0, LISTED), (one) => [one.vhost, one.name], [
    { title: "Queue", cell: (one) => queueLink(one.vhost, one.name) },
    vhostColumn(),
    { title: "Ready", style: "number", cell: (one) => figure(one.messages_ready) },
    { title: "Oldest", style: "number roomy", cell: oldest },
    { title: "Consumers", style: "number", cell: (one) => figure(one.consumers) },
    {
      title: "Publish",
      style: "number roomy",
      cell: (one) => figure(one.message_stats?.publish_details?.rate, rate),
    },
    {
      title: "Deliver",
      style: "number roomy",
      cell: (one) => figure(one.message_stats?.deliver_get_details?.rate, rate),
    },
  ]);
}
