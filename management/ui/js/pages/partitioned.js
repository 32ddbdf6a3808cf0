// A partitioned stream as one thing: its totals, each group's lag, and its partitions.

import { button, card, empty, heading, notice, tiles } from "../components/blocks.js";
import { figure, vhostColumn } from "../components/shared.js";
import { table } from "../components/table.js";
import { badge, chips, exchangeLink, muted, name, queueLink } from "../components/text.js";
import { ApiError, api, attempt, get } from "../core/api.js";
import { h } from "../core/dom.js";
import { bytes, count, counted } from "../core/format.js";
import { page } from "../core/page.js";
import { href } from "../core/router.js";
import { loadAccess } from "../core/session.js";
import { confirmDeletePartitioned } from "../forms/partitioned.js";

/** @import { Access, Named, Partition, Partitioned, PartitionedDetail, Queue } from "../types.js" */

/** The groups that a partition's row names, the furthest behind first. */
const LAGS_MAX = 4;

/**
 * @param {string} vhost
 * @param {string} stream
 */
export function partitionedPage(vhost, stream) {
  /** @type {(signal: AbortSignal) => Promise<[PartitionedDetail, Access]>} */
  const load = (signal) =>
    Promise.all([
      get(api("bellwether", "partitioned-streams", vhost, stream), signal),
      loadAccess(vhost, stream, signal),
    ]);
  return page(stream, load, (data) => view(...data));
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
  /** @type {(Partitioned[] | ApiError)[]} */
  const lists = await Promise.all(
    vhosts.map((vhost) => attempt(get(api("bellwether", "partitioned-streams", vhost), signal))),
  );
  const isShown = (/** @type {Partitioned} */ { vhost, partitions }) =>
    streams.some(
      (one) => one.vhost === vhost && partitions.some(({ stream }) => stream === one.name),
    );
  return lists.flatMap((list) => (list instanceof ApiError ? [] : list)).filter(isShown);
}

/** @param {Named} stream */
export function partitionedLink(stream) {
  return h(
    "a",
    { href: href(["queues", stream.vhost, stream.name, "partitions"]) },
    name(stream.name),
  );
}

/** @param {Partitioned[]} streams */
export function partitionedCard(streams) {
  const missing = (/** @type {Partitioned} */ { missing_partitions: number }) =>
    number > 0 && badge(`${counted(number, "partition")} missing`, "critical");
  return (
    streams.length > 0 &&
    card(
      "Partitioned streams",
      muted("Their partitions are listed below"),
      table(streams, (one) => [one.vhost, one.name], [
        { title: "Name", cell: (one) => chips(partitionedLink(one), missing(one)) },
        vhostColumn(),
        { title: "Partitions", style: "number", cell: (one) => count(one.partitions.length) },
      ]),
    )
  );
}

/**
 * @param {PartitionedDetail} stream
 * @param {Access} may
 */
function view(stream, may) {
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
    ]),
    card("Groups", null, groupTable(stream, atLeast)),
    card("Partitions", null, partitionTable(stream)),
  ];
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

/** @param {PartitionedDetail} stream */
function partitionTable({ vhost, partitions }) {
  return table(partitions, (one) => [one.stream], [
    { title: "Stream", cell: (one) => queueLink(vhost, one.stream, "cursors") },
    { title: "Routing key", style: "roomy", cell: (one) => name(one.routing_key) },
    { title: "Lag by group", cell: (one) => one.error ?? lags(one) },
    { title: "Retained", style: "number", cell: (one) => figure(one.messages) },
    { title: "Size", style: "number roomy", cell: (one) => figure(one.bytes, bytes) },
    { title: "Readers", style: "number roomy", cell: (one) => figure(one.readers) },
  ]);
}

/** @param {Partition} partition */
function lags({ cursors = [] }) {
  const worst = cursors.toSorted((a, b) => b.lag - a.lag).slice(0, LAGS_MAX);
  return chips(
    worst.map((one) => badge([name(one.name), `: ${count(one.lag)}`])),
    cursors.length > LAGS_MAX && "…",
  );
}
