// One queue: its figures and actions, with tabs for its contents, bindings and replicas.

import { bindingTable } from "../components/bindings.js";
import {
  button,
  card,
  cardBody,
  empty,
  facts,
  heading,
  notice,
  tabs,
  tiles,
} from "../components/blocks.js";
import { deadLetterNotice, missingTargetWarning } from "../components/dead-letters.js";
import { deduplicationCard } from "../components/deduplication.js";
import { historyCharts, historyQuery, rangeSelector } from "../components/history.js";
import { keptNotice } from "../components/kept.js";
import { loadScheduled, scheduledCard } from "../components/scheduled.js";
import { CONSUMERS_MAX, consumerTable, healthBadge, oldest } from "../components/shared.js";
import { loadPage, pagedCard } from "../components/table.js";
import { badge, brokerName, chips, muted, name, pairs } from "../components/text.js";
import { api, attempt, get } from "../core/api.js";
import { h } from "../core/dom.js";
import { bytes, count, counted, rate } from "../core/format.js";
import { page } from "../core/page.js";
import { href, parameter } from "../core/router.js";
import { loadAccess, mayAny } from "../core/session.js";
import { openBind } from "../forms/bindings.js";
import { openMove, openRedrive } from "../forms/moves.js";
import { openPublish } from "../forms/publish.js";
import { canPause, confirmAction } from "../forms/queue-actions.js";
import { canUpdate, openUpdate } from "../forms/queue-update.js";
import { confirmDeleteQueue, confirmPurge } from "../forms/queues.js";
import { loadPartitionedOf, partitionedLink } from "./partitioned.js";
import { cursorsTab, loadCursors } from "./queue-cursors.js";
import { groupsTab, loadGroups } from "./queue-groups.js";
import { MessageBrowser } from "./queue-messages.js";
import { loadPublishers, publishersCard } from "./queue-publishers.js";
import { diagnosis, loadElections, replicasTab } from "./queue-replicas.js";

/**
 * @import { ApiError } from "../core/api.js"
 * @import { Access, Binding, Connection, Election, Explanation, Paged, Queue } from "../types.js"
 * @typedef {Paged<Connection> | ApiError} Publishers
 */

const TABS = ["overview", "messages", "scheduled", "groups", "cursors", "bindings", "replicas"];
const TABS_THAT_READ = ["messages", "scheduled", "groups", "cursors"];

/**
 * @param {string} vhost
 * @param {string} queue
 */
export function queuePage(vhost, queue) {
  const browser = new MessageBrowser(vhost, queue);
  return page(
    queue,
    (signal) => load(vhost, queue, signal),
    (data) => view(data, browser),
  );
}

/**
 * Loads only what the selected tab shows.
 * @param {string} vhost
 * @param {string} name
 * @param {AbortSignal} signal
 */
async function load(vhost, name, signal) {
  const tab = TABS.find((one) => one === parameter("tab")) ?? "overview";
  /** @type {[Queue, Access, Paged<Binding> | null, Election[] | ApiError, Publishers | false]} */
  const [queue, access, bindings, elections, publishers] = await Promise.all([
    get(api("queues", vhost, name), signal, {
      allow_unknown: "true",
      consumers_limit: String(tab === "overview" ? CONSUMERS_MAX : 0),
      ...(tab === "overview" && historyQuery()),
    }),
    loadAccess(vhost, name, signal),
    tab === "bindings" ? loadPage(api("queues", vhost, name, "bindings"), signal) : null,
    tab === "replicas" ? attempt(loadElections(vhost, name, signal)) : [],
    tab === "overview" && loadPublishers(vhost, name, signal),
  ]);
  const needsDiagnosis = tab === "replicas" || queue.health !== "running" || queue.tainted;
  /** @type {Explanation | ApiError | null} */
  const explanation = needsDiagnosis
    ? await attempt(get(api("bellwether", "queues", vhost, name, "explain"), signal))
    : null;
  const scheduled =
    tab === "scheduled" && (await loadScheduled({ kind: "queues", vhost, name }, signal));
  const groups = tab === "groups" && (await loadGroups(vhost, name, signal));
  const cursors = tab === "cursors" && (await loadCursors(vhost, name, signal));
  const [[whole], missingTarget] = await Promise.all([
    loadPartitionedOf([queue], signal),
    missingTargetWarning(vhost, queue.effective_options ?? {}, signal),
  ]);
  return {
    missingTarget,
    whole,
    tab,
    queue,
    access,
    bindings,
    elections,
    publishers,
    explanation,
    scheduled,
    groups,
    cursors,
  };
}

/**
 * @param {Awaited<ReturnType<typeof load>>} data
 * @param {MessageBrowser} browser
 */
function view(data, browser) {
  const { tab, queue, access, bindings, elections, explanation, scheduled, groups, cursors } = data;
  const above = [
    h("a", { href: href(["queues"]) }, "Queues"),
    " in virtual host ",
    name(queue.vhost),
  ];
  const title = h("span.row", null, name(queue.name), states(queue));
  const below = data.whole && ["A partition of ", partitionedLink(data.whole)];
  return [
    heading(title, { above, below, actions: actions(queue, access) }),
    queue.paused &&
      !explanation &&
      notice("warning", "Deliveries are paused. Consumers get nothing, and publishing goes on."),
    explanation && diagnosis(explanation),
    queue.messages_dlx
      ? h(
          "p.hint",
          null,
          `In transit to other queues: ${counted(queue.messages_dlx, "dead letter")}. If this lasts, check that a queue is bound to the dead-letter exchange and accepts messages. Results of pipeline steps count here too while their target is missing.`,
        )
      : null,
    queue.step_messages
      ? h(
          "p.hint",
          null,
          `Pipeline steps have ${counted(queue.step_messages, "message")} in transit to their targets.`,
        )
      : null,
    deadLetterNotice(queue, data.missingTarget),
    !explanation && keptNotice(queue.kept),
    figures(queue),
    tabs(offeredTabs(queue, access), tab),
    data.publishers && overviewTab(queue, data.publishers),
    tab === "messages" && browser.view(queue, access),
    scheduled && scheduledCard({ kind: "queues", vhost: queue.vhost, name: queue.name }, scheduled),
    groups && groupsTab(groups),
    cursors && cursorsTab(queue, cursors),
    bindings && bindingsTab(queue, bindings, access),
    tab === "replicas" && explanation && replicasTab(explanation, elections),
  ];
}

/** @param {Queue} queue */
function states(queue) {
  if (!queue.paused) return healthBadge(queue);
  return [queue.health !== "running" && healthBadge(queue), badge("Paused", "warning")];
}

/** @param {Queue} queue */
function figures(queue) {
  if (queue.type === "stream") {
    return tiles([
      ["Retained", count(queue.messages)],
      ["Readers", count(queue.consumers)],
      ["Size", bytes(queue.message_bytes)],
      ["Oldest message", oldest(queue)],
    ]);
  }
  /** @type {[string, string][]} */
  const delayed = queue.messages_delayed ? [["Delayed", count(queue.messages_delayed)]] : [];
  return tiles([
    ["Ready", count(queue.messages_ready)],
    ...delayed,
    ["Unacked", count(queue.messages_unacknowledged)],
    ["Consumers", count(queue.consumers)],
    ["Redelivered", rate(queue.message_stats?.redeliver_details?.rate)],
    ["Size", bytes(queue.message_bytes)],
    ["Oldest message", oldest(queue)],
  ]);
}

/**
 * @param {Queue} queue
 * @param {Access} may
 */
function offeredTabs(queue, may) {
  const absent = [
    ...(may.read ? [] : TABS_THAT_READ),
    queue.type === "stream" ? "scheduled" : "cursors",
    !("x-group-by" in queue.arguments) && "groups",
  ];
  return TABS.filter((one) => !absent.includes(one));
}

/**
 * @param {Queue} queue
 * @param {Access} may
 */
function actions(queue, may) {
  const mayRemove = may.read && queue.type !== "stream";
  const mayMove = mayRemove && mayAny("write", queue.vhost);
  return [
    may.write &&
      button("Publish", () => openPublish(queue.vhost, "", { queue: queue.name }), "primary"),
    may.configure && canUpdate(queue) && button("Edit", () => openUpdate(queue)),
    may.configure && canPause(queue) && button("Pause", () => confirmAction("pause", [queue])),
    may.configure && queue.paused && button("Resume", () => confirmAction("resume", [queue])),
    mayMove && button("Move", () => openMove(queue)),
    mayMove && button("Redrive", () => openRedrive(queue)),
    mayRemove && button("Purge", () => confirmPurge(queue), "danger"),
    may.configure && button("Delete", () => confirmDeleteQueue(queue), "danger"),
  ];
}

/**
 * @param {Queue} queue
 * @param {Publishers} publishers
 */
function overviewTab(queue, publishers) {
  const consumers = queue.consumer_details ?? [];
  const listed = consumerTable(consumers, "connection", queue.consumers ?? undefined);
  const none =
    queue.consumers === 0
      ? empty(
          "connection",
          "No consumers",
          "Messages wait in this queue until an application consumes them.",
        )
      : empty(
          "connection",
          "No consumers to show",
          "They belong to other users, or their brokers did not answer.",
        );
  return [
    h("div.row.spread", null, h("h2", null, "Activity"), rangeSelector()),
    historyCharts(queue, queue.message_stats),
    publishersCard(publishers),
    card("Consumers", null, consumers.length > 0 ? listed : none),
    deduplicationCard(queue.deduplication, queue.effective_options ?? {}, ""),
    card("Settings", null, cardBody(settings(queue))),
  ];
}

/** @param {Queue} queue */
function settings(queue) {
  const { exclusive, auto_delete, policy, effective_options = {}, ignored = [] } = queue;
  const declared = Object.entries(queue.arguments).filter(([key]) => key !== "x-queue-type");
  return facts([
    ["Type", queue.native ? `native (${queue.type} for RabbitMQ's tools)` : queue.type],
    ["Leader", brokerName(queue.node)],
    [
      "Lifetime",
      exclusive || auto_delete
        ? chips(exclusive && badge("exclusive"), auto_delete && badge("auto-delete"))
        : "Until it is deleted",
    ],
    ["Delivery limit", queue.type !== "stream" && deliveryLimit(queue)],
    ["Arguments", declared.length > 0 ? pairs(Object.fromEntries(declared)) : muted("None")],
    [
      "Policy",
      policy || queue.operator_policy
        ? chips(
            policy && name(policy),
            queue.operator_policy && badge(`operator policy ${queue.operator_policy}`),
            pairs(queue.effective_policy_definition),
          )
        : muted("None"),
    ],
    ["In effect", Object.keys(effective_options).length > 0 ? inEffect(queue) : muted("Defaults")],
    [
      "Ignored",
      ignored.length > 0
        ? ignored.map((one) => h("div", null, name(one.name), ": ", one.reason))
        : muted("Nothing"),
    ],
  ]);
}

/**
 * The options in effect, by their origin.
 * @param {Queue} queue
 */
function inEffect({ effective_options = {}, option_origins = {} }) {
  return ["declaration", "policy", "operator policy"].map((origin) => {
    const options = Object.entries(effective_options).filter(
      ([key]) => (option_origins[key] ?? "declaration") === origin,
    );
    const source = muted(`from the ${origin}`);
    return options.length > 0 && chips(pairs(Object.fromEntries(options)), source);
  });
}

/** @param {Queue} queue */
function deliveryLimit({ delivery_limit: limit }) {
  if (limit === undefined) return muted("None");
  return limit === "unlimited" ? "Unlimited" : count(limit);
}

/**
 * @param {Queue} queue
 * @param {Paged<Binding>} bindings
 * @param {Access} may
 */
function bindingsTab({ vhost, name }, bindings, may) {
  const mayBind = may.write && mayAny("read", vhost);
  const add = mayBind && button("Add binding", () => openBind(vhost, { queue: name }));
  const texts = { noun: "bindings", whenEmpty: empty("exchange", "No bindings"), filters: add };
  return pagedCard(bindings, texts, (rows) => bindingTable(rows, "source", mayBind));
}
