// The card of partitioned streams above the list of queues.

import { card } from "../components/blocks.js";
import { vhostColumn } from "../components/shared.js";
import { localMatches, table } from "../components/table.js";
import { badge, chips, muted } from "../components/text.js";
import { h } from "../core/dom.js";
import { count, counted } from "../core/format.js";
import { scope } from "../core/router.js";
import { visibleVhosts } from "../core/session.js";
import { changeCount } from "../core/signals.js";
import { loadPartitionedIn, partitionedLink } from "./partitioned.js";

/** @import { Partitioned, Queue } from "../types.js" */

/** Each virtual host takes a request that reads all its bindings, so the list is reused this long. */
const REUSED_MS = 15_000;
const VHOSTS_MAX = 20;
const ROWS_MAX = 20;

export class PartitionedList {
  /** @type {Partitioned[]} */
  #all = [];
  #loadedFor = "";
  #loadedAt = 0;

  /**
   * The streams that match the search, by their own name or by a partition's.
   * @param {Queue[]} queues The current page. Its virtual hosts are always covered.
   * @param {AbortSignal} signal
   */
  async load(queues, signal) {
    const streams = queues.filter(({ type }) => type === "stream");
    const selected = scope();
    const covered = selected === null ? visibleVhosts().slice(0, VHOSTS_MAX) : [selected];
    const request = JSON.stringify([changeCount(), streams.map((one) => [one.vhost, one.name])]);
    if (request !== this.#loadedFor || Date.now() - this.#loadedAt > REUSED_MS) {
      const vhosts = new Set([...covered, ...streams.map(({ vhost }) => vhost)]);
      this.#all = await loadPartitionedIn([...vhosts], signal);
      [this.#loadedFor, this.#loadedAt] = [request, Date.now()];
    }
    return this.#all.filter(({ name, partitions }) =>
      localMatches([name, ...partitions.map(({ stream }) => stream)]),
    );
  }
}

/** @param {Partitioned[]} streams */
export function partitionedCard(streams) {
  if (streams.length === 0) return null;
  const missing = (/** @type {Partitioned} */ { missing_partitions: number }) =>
    number > 0 && badge(`${counted(number, "partition")} missing`, "critical");
  const rest = streams.length - ROWS_MAX;
  const notes = [
    rest > 0 && `And ${count(rest)} more. Search for a name to find one.`,
    scope() === null &&
      visibleVhosts().length > VHOSTS_MAX &&
      "Select a virtual host to see all of its partitioned streams.",
  ].filter(Boolean);
  return card(
    "Partitioned streams",
    muted("Their partitions are among the queues below"),
    table(streams.slice(0, ROWS_MAX), (one) => [one.vhost, one.name], [
      { title: "Name", cell: (one) => chips(partitionedLink(one), missing(one)) },
      vhostColumn(),
      { title: "Partitions", style: "number", cell: (one) => count(one.partitions.length) },
    ]),
    notes.length > 0 && h("p.card-foot", null, notes.join(" ")),
  );
}
