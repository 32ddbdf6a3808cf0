// The list of queues.

import { addButton, button, empty, heading, segments } from "../components/blocks.js";
import { RowSelection } from "../components/selection.js";
import { figure, healthBadge, oldest, rateColumn, vhostColumn } from "../components/shared.js";
import { loadPage, pagedCard, table } from "../components/table.js";
import { badge, brokerName, chips, muted, name, queueLink } from "../components/text.js";
import { api } from "../core/api.js";
import { h } from "../core/dom.js";
import { bytes, count, sentence } from "../core/format.js";
import { page } from "../core/page.js";
import { parameter, scope, setQuery } from "../core/router.js";
import { permittedVhosts } from "../core/session.js";
import { openNewPartitioned } from "../forms/partitioned.js";
import { canPause, confirmAction } from "../forms/queue-actions.js";
import { openNewQueue } from "../forms/queues.js";
import { PartitionedList, partitionedCard } from "./partitioned-list.js";

/**
 * @import { Column } from "../components/table.js"
 * @import { Child } from "../core/dom.js"
 * @import { Paged, Partitioned, Queue } from "../types.js"
 */

/** The API's limit for one action. */
const SELECTED_MAX = 100;

export function queuesPage() {
  /** @type {RowSelection<Queue>} */
  const selection = new RowSelection(identify);
  const streams = new PartitionedList();
  let lastFilter = "";
  return page(
    "Queues",
    async (signal) => {
      const filter = JSON.stringify(["q", "regex", "leader", "unhealthy"].map(parameter));
      const queues = await load(signal);
      // Ticks stay while the user pages through one list. Another search drops those that it hides.
      if (filter !== lastFilter || queues.page_count <= 1) selection.narrowTo(queues.items);
      lastFilter = filter;
      return { queues, partitioned: await streams.load(queues.items, signal) };
    },
    (data) => view(data, selection),
  );
}

/** @param {Queue} queue */
function identify({ vhost, name }) {
  return [vhost, name];
}

/**
 * @param {AbortSignal} signal
 * @returns {Promise<Paged<Queue>>}
 */
function load(signal) {
  const filters = {
    leader: parameter("leader"),
    unhealthy: parameter("unhealthy"),
    // Without it, a search by regular expression fails if it finds a queue without a leader.
    allow_unknown: "true",
  };
  return loadPage(api("queues", scope()), signal, filters);
}

/**
 * @param {{ queues: Paged<Queue>, partitioned: Partitioned[] }} data
 * @param {RowSelection<Queue>} selection
 */
function view({ queues, partitioned }, selection) {
  const add = permittedVhosts("configure").length > 0 && [
    button("New partitioned stream", openNewPartitioned),
    addButton("New queue", openNewQueue),
  ];
  const selected = selection.including(queues.items);
  const bar =
    selected.length > 0 && h("div.row.grow", null, actions(selected, queues.items, selection));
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
    partitionedCard(partitioned),
    pagedCard(queues, { noun: "queues", whenEmpty, filters: [bar, filters] }, (rows) =>
      table(rows, identify, [selectColumn(rows, selection), ...columns(rows)]),
    ),
  ];
}

/**
 * Each action takes those of the selected queues that it applies to.
 * @param {Queue[]} selected
 * @param {Queue[]} shown
 * @param {RowSelection<Queue>} selection
 */
function actions(selected, shown, selection) {
  const clear = () => selection.clear();
  const elsewhere = selected.filter((queue) => !shown.includes(queue)).length;
  const summary = [
    h("strong", null, `${count(selected.length)} selected`),
    elsewhere > 0 && muted(`${count(elsewhere)} on other pages`),
    button("Deselect", clear, "small quiet"),
  ];
  if (selected.length > SELECTED_MAX)
    return [summary, muted(`An action takes at most ${SELECTED_MAX} queues.`)];
  const permitted = (/** @type {"configure" | "read"} */ kind) =>
    selected.filter(({ vhost }) => permittedVhosts(kind).includes(vhost));
  /** @type {(action: Parameters<typeof confirmAction>[0], queues: Queue[], style?: string) => Child} */
  const offer = (action, queues, style = "small") =>
    queues.length > 0 &&
    button(sentence(action), () => confirmAction(action, queues, clear), style);
  return [
    summary,
    offer("pause", permitted("configure").filter(canPause)),
    offer(
      "resume",
      permitted("configure").filter(({ paused }) => paused),
    ),
    offer(
      "purge",
      permitted("read").filter(({ type }) => type !== "stream"),
      "small danger",
    ),
    offer("delete", permitted("configure"), "small danger"),
  ];
}

/**
 * @param {Queue[]} rows
 * @param {RowSelection<Queue>} selection
 * @returns {Column<Queue>}
 */
function selectColumn(rows, selection) {
  return {
    title: "Select",
    style: "select",
    head: selection.box(rows, "Select all on this page"),
    cell: (one) => selection.box([one], `Select ${one.name}`),
  };
}

/**
 * @param {Queue[]} rows
 * @returns {Column<Queue>[]}
 */
function columns(rows) {
  return [
    { title: "Name", sort: "name", cell: nameCell },
    vhostColumn(),
    { title: "Type", style: "roomy", cell: (one) => (one.native ? "native" : one.type) },
    { title: "Policy", sort: "policy", style: "roomy clipped", cell: policyCell },
    {
      title: "Ready",
      sort: "messages_ready",
      style: "number",
      cell: (one) => figure(one.messages_ready),
    },
    {
      title: "Delayed",
      style: "number",
      cell: (one) => figure(one.messages_delayed),
      hidden: !rows.some((one) => one.messages_delayed),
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
    rateColumn("Ack", "ack_details", "widest"),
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
    { title: "Leader", sort: "node", style: "nowrap widest", cell: (one) => brokerName(one.node) },
  ];
}

/** @param {Queue} queue */
function nameCell(queue) {
  return chips(
    queueLink(queue.vhost, queue.name),
    queue.health !== "running" && healthBadge(queue),
    queue.tainted && badge("Tainted", "critical"),
    queue.paused && badge("Paused", "warning"),
    queue.type === "stream" && h("span.phone", null, badge("stream")),
    queue.deduplication && badge("deduplicates"),
    queue.exclusive && badge("exclusive"),
    !vhostColumn().hidden && queue.vhost !== "/" && h("span.hint.phone", null, name(queue.vhost)),
  );
}

/** @param {Queue} queue */
function policyCell({ policy, operator_policy }) {
  return chips(
    policy && name(policy),
    operator_policy && badge(["operator: ", name(operator_policy)]),
  );
}
