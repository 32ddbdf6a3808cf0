// A partitioned stream as one thing: its totals and rates, each group's lag, and its partitions
// with their readers.

import { button, card, empty, heading, notice, tiles } from "../components/blocks.js";
import { connectionCell, figure } from "../components/shared.js";
import { table } from "../components/table.js";
import { badge, chips, exchangeLink, muted, name, queueLink } from "../components/text.js";
import { ApiError, api, attempt, get } from "../core/api.js";
import { h } from "../core/dom.js";
import { bytes, count, counted, rate, UNKNOWN } from "../core/format.js";
import { page } from "../core/page.js";
import { href } from "../core/router.js";
import { loadAccess } from "../core/session.js";
import { confirmDeletePartitioned } from "../forms/partitioned.js";

/**
 * @import { Access, Consumer, Named, Partition, Partitioned, PartitionedDetail, Queue } from "../types.js"
 * @typedef {{ queues: Map<string, Queue>, consumers: Consumer[] }} Activity
 * @typedef {"publish_details" | "deliver_get_details"} RateField
 */

/** The groups that a partition's row names, the furthest behind first. */
const LAGS_MAX = 4;
/** The active readers that a partition's row names. Each group has one. */
const READERS_MAX = 3;

/**
 * @param {string} vhost
 * @param {string} stream
 */
export function partitionedPage(vhost, stream) {
  return page(
    stream,
    (signal) => load(vhost, stream, signal),
    (data) => view(...data),
  );
}

/**
 * @param {string} vhost
 * @param {string} name
 * @param {AbortSignal} signal
 * @returns {Promise<[PartitionedDetail, Access, Activity]>}
 */
async function load(vhost, name, signal) {
  /** @type {[PartitionedDetail, Access]} */
  const [stream, access] = await Promise.all([
    get(api("bellwether", "partitioned-streams", vhost, name), signal),
    loadAccess(vhost, name, signal),
  ]);
  return [stream, access, await loadActivity(stream, signal)];
}

/**
 * Loads the partitions' rates and active readers, with two requests for any number of partitions.
 * @param {Partitioned} stream
 * @param {AbortSignal} signal
 * @returns {Promise<Activity>}
 */
async function loadActivity({ vhost, name, partitions }, signal) {
  // A partition that was declared over AMQP may have any name.
  const isConventional = partitions.every(({ stream }) => stream.startsWith(`${name}-`));
  const search = { name: isConventional ? `${name}-` : null };
  /** @type {[Queue[] | ApiError, Consumer[] | ApiError]} */
  const [queues, consumers] = await Promise.all([
    attempt(get(api("queues", vhost), signal, { ...search, columns: "name,message_stats" })),
    attempt(get(api("consumers", vhost), signal, search)),
  ]);
  return {
    queues: new Map(queues instanceof ApiError ? [] : queues.map((one) => [one.name, one])),
    consumers: consumers instanceof ApiError ? [] : consumers.filter(({ active }) => active),
  };
}

/**
 * The partitioned streams that have a partition among `queues`. They only add links to a page, so
 * the page does without those that the broker refuses to list.
 * @param {Queue[]} queues
 * @param {AbortSignal} signal
 */
export async function loadPartitionedOf(queues, signal) {
  const streams = queues.filter(({ type }) => type === "stream");
  const vhosts = [...new Set(streams.map(({ vhost }) => vhost))];
  const isShown = (/** @type {Partitioned} */ { vhost, partitions }) =>
    streams.some(
      (one) => one.vhost === vhost && partitions.some(({ stream }) => stream === one.name),
    );
  return (await loadPartitionedIn(vhosts, signal)).filter(isShown);
}

/**
 * @param {string[]} vhosts
 * @param {AbortSignal} signal
 */
export async function loadPartitionedIn(vhosts, signal) {
  /** @type {(Partitioned[] | ApiError)[]} */
  const lists = await Promise.all(
    vhosts.map((vhost) => attempt(get(api("bellwether", "partitioned-streams", vhost), signal))),
  );
  return lists.flatMap((list) => (list instanceof ApiError ? [] : list));
}

/** @param {Named} stream */
export function partitionedLink(stream) {
  return h(
    "a",
    { href: href(["queues", stream.vhost, stream.name, "partitions"]) },
    name(stream.name),
  );
}

/**
 * @param {PartitionedDetail} stream
 * @param {Access} may
 * @param {Activity} activity
 */
function view(stream, may, activity) {
  const { vhost, partitions, missing_partitions: missing } = stream;
  const silent = partitions.filter(({ error }) => error).length;
  // A sum that lacks a partition is a lower bound.
  const atLeast = silent > 0 ? "≥ " : "";
  return [
    heading(h("span.row", null, name(stream.name), badge("partitioned stream", "accent")), {
      above: [h("a", { href: href(["queues"]) }, "Queues"), " in virtual host ", name(vhost)],
      below: ["Its exchange is ", exchangeLink(vhost, stream.name)],
      actions: may.configure && button("Delete", () => confirmDeletePartitioned(stream), "danger"),
    }),
    missing > 0 &&
      notice(
        "critical",
        `The stream lacks ${counted(missing, "partition")}. Declare it again to complete it.`,
      ),
    silent > 0 &&
      notice(
        "warning",
        `The totals and lags lack ${counted(silent, "partition")} whose figures are unknown.`,
      ),
    tiles([
      ["Partitions", count(partitions.length)],
      ["Retained", atLeast + count(stream.messages)],
      ["Size", atLeast + bytes(stream.bytes)],
      ["Groups", atLeast + count(stream.groups.length)],
      ["Publish", totalRate(partitions, activity, "publish_details")],
      ["Deliver", totalRate(partitions, activity, "deliver_get_details")],
    ]),
    card("Groups", null, groupTable(stream, atLeast)),
    card("Partitions", null, partitionTable(stream, activity)),
  ];
}

/**
 * @param {Partition[]} partitions
 * @param {Activity} activity
 * @param {RateField} field
 */
function totalRate(partitions, activity, field) {
  const known = partitions.flatMap((one) => rateOf(one, activity, field) ?? []);
  if (known.length === 0) return UNKNOWN;
  const sum = rate(known.reduce((total, one) => total + one));
  return known.length < partitions.length ? `≥ ${sum}` : sum;
}

/**
 * @param {Partition} partition
 * @param {Activity} activity
 * @param {RateField} field
 */
function rateOf({ stream }, { queues }, field) {
  return queues.get(stream)?.message_stats?.[field]?.rate;
}

/**
 * @param {PartitionedDetail} stream
 * @param {string} atLeast
 */
function groupTable({ groups }, atLeast) {
  if (groups.length === 0) {
    return empty("connection", "No groups", "Readers that use the same name share the partitions.");
  }
  return table(groups, (one) => [one.name], [
    { title: "Name", cell: (one) => name(one.name) },
    { title: "Members", style: "number", cell: (one) => figure(one.members) },
    { title: "Lag", style: "number", cell: (one) => [atLeast, figure(one.lag)] },
  ]);
}

/**
 * @param {PartitionedDetail} stream
 * @param {Activity} activity
 */
function partitionTable({ vhost, partitions }, activity) {
  return table(partitions, (one) => [one.stream], [
    { title: "Stream", cell: (one) => queueLink(vhost, one.stream, "cursors") },
    { title: "Routing key", style: "wide", cell: (one) => name(one.routing_key) },
    { title: "Active reader", cell: (one) => activeReaders(one, activity) },
    { title: "Lag by group", cell: (one) => one.error ?? lags(one) },
    {
      title: "Publish",
      style: "number roomy",
      cell: (one) => figure(rateOf(one, activity, "publish_details"), rate),
    },
    {
      title: "Deliver",
      style: "number roomy",
      cell: (one) => figure(rateOf(one, activity, "deliver_get_details"), rate),
    },
    { title: "Retained", style: "number", cell: (one) => figure(one.messages) },
    { title: "Size", style: "number wide", cell: (one) => figure(one.bytes, bytes) },
    { title: "Readers", style: "number wide", cell: (one) => figure(one.readers) },
  ]);
}

/**
 * @param {Partition} partition
 * @param {Activity} activity
 */
function activeReaders({ stream, readers }, { consumers }) {
  const active = consumers.filter(({ queue }) => queue.name === stream);
  // A reader is not listed if it belongs to another user, or if its broker did not answer.
  if (active.length === 0) return readers === 0 ? muted("none") : UNKNOWN;
  return [
    active
      .slice(0, READERS_MAX)
      .map(({ channel_details: channel }) =>
        connectionCell(channel.connection_name, channel.user_provided_name),
      ),
    active.length > READERS_MAX && muted(`and ${count(active.length - READERS_MAX)} more`),
  ];
}

/** @param {Partition} partition */
function lags({ cursors = [] }) {
  const worst = cursors.toSorted((a, b) => b.lag - a.lag).slice(0, LAGS_MAX);
  return chips(
    worst.map((one) => badge([name(one.name), `: ${count(one.lag)}`])),
    cursors.length > LAGS_MAX && "…",
  );
}
