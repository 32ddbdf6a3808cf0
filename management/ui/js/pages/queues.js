// The list of queues.

import { addButton, button, empty, heading, segments } from "../components/blocks.js";
import { figure, healthBadge, oldest, rateColumn, vhostColumn } from "../components/shared.js";
import { loadPage, pagedCard, table } from "../components/table.js";
import { badge, brokerName, chips, name, queueLink } from "../components/text.js";
import { api } from "../core/api.js";
import { h } from "../core/dom.js";
import { bytes } from "../core/format.js";
import { page } from "../core/page.js";
import { parameter, scope, setQuery } from "../core/router.js";
import { permittedVhosts } from "../core/session.js";
import { openNewQueue } from "../forms/queues.js";

/**
 * @import { Column } from "../components/table.js"
 * @import { Paged, Queue } from "../types.js"
 */

export function queuesPage() {
  return page("Queues", load, view);
}

/**
 * @param {AbortSignal} signal
 * @returns {Promise<Paged<Queue>>}
 */
function load(signal) {
  const filters = { leader: parameter("leader"), unhealthy: parameter("unhealthy") };
  return loadPage(api("queues", scope()), signal, filters);
}

/** @param {Paged<Queue>} queues */
function view(queues) {
  const add = permittedVhosts("configure").length > 0 && addButton("New queue", openNewQueue);
  const [leader, unhealthy] = [parameter("leader"), parameter("unhealthy")];
  const filters = h(
    "div.row",
    null,
    leader &&
      button(`Led by broker ${leader} ✕`, () => setQuery({ leader: null, page: null }), "small"),
    segments("Health", ["All", "Unhealthy"], unhealthy ? "Unhealthy" : "All", (choice) =>
      setQuery({ unhealthy: choice === "All" ? null : "true", page: null }),
    ),
  );
  const whenEmpty =
    leader || unhealthy
      ? empty("queue", "No queues pass this filter")
      : empty(
          "queue",
          "No queues yet",
          "Queues appear here when you or an application declare them.",
        );
  return [
    heading("Queues", { actions: add }),
    pagedCard(queues, { noun: "queues", whenEmpty, filters }, (rows) =>
      table(rows, (one) => [one.vhost, one.name], columns()),
    ),
  ];
}

/** @returns {Column<Queue>[]} */
function columns() {
  return [
    { title: "Name", sort: "name", cell: nameCell },
    vhostColumn(),
    {
      title: "Ready",
      sort: "messages_ready",
      style: "number",
      cell: (one) => figure(one.messages_ready),
    },
    {
      title: "Unacked",
      sort: "messages_unacknowledged",
      style: "number roomy",
      cell: (one) => figure(one.messages_unacknowledged),
    },
    {
      title: "Consumers",
      sort: "consumers",
      style: "number",
      cell: (one) => figure(one.consumers),
    },
    rateColumn("Publish", "publish_details", "roomy"),
    rateColumn("Deliver", "deliver_get_details", "roomy"),
    rateColumn("Ack", "ack_details", "wide"),
    {
      title: "Size",
      sort: "message_bytes",
      style: "number wide",
      cell: (one) => figure(one.message_bytes, bytes),
    },
    {
      title: "Oldest",
      sort: "head_message_age",
      style: "number wide",
      cell: oldest,
    },
    { title: "Leader", sort: "node", style: "nowrap wide", cell: (one) => brokerName(one.node) },
  ];
}

/** @param {Queue} queue */
function nameCell(queue) {
  return chips(
    queueLink(queue.vhost, queue.name),
    queue.health !== "running" && healthBadge(queue),
    queue.tainted && badge("Tainted", "critical"),
    queue.type === "stream" && badge("stream"),
    queue.exclusive && badge("exclusive"),
    !vhostColumn().hidden && queue.vhost !== "/" && h("span.hint.phone", null, name(queue.vhost)),
  );
}
