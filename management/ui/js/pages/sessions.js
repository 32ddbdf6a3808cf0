// The MQTT sessions and retained messages of the selected virtual host. Without one, the
// sessions of all are listed.

import { button, empty, heading, loaded, tabs, tiles } from "../components/blocks.js";
import { figure, vhostColumn } from "../components/shared.js";
import { actionColumn, searchBox, table } from "../components/table.js";
import { badge, chips, muted, name } from "../components/text.js";
import { api, attempt, get } from "../core/api.js";
import { h } from "../core/dom.js";
import { bytes, count, until } from "../core/format.js";
import { page } from "../core/page.js";
import { parameter, scope, setQuery } from "../core/router.js";
import { has, loadAccess } from "../core/session.js";
import { confirmDeleteRetained, confirmDeleteSession } from "../forms/sessions.js";

/**
 * @import { ApiError } from "../core/api.js"
 * @import { Child } from "../core/dom.js"
 * @import { MqttSession, RetainedMessage, TopicPage, TopicTotals } from "../types.js"
 * @typedef {MqttSession & { vhost: string }} Row
 */

const PAGE_SIZE = 50;
/** A page of sessions ends after this many requests, even if it is not full. */
const REQUESTS_MAX = 20;
const FILTERS_SHOWN = 5;

export function sessionsPage() {
  return page("MQTT sessions", load, view);
}

/** @param {AbortSignal} signal */
async function load(signal) {
  /** @type {TopicTotals[]} */
  const hosts = await get(api("bellwether", "sessions"), signal);
  const vhost = scope() ?? hosts[0]?.vhost ?? "/";
  const tab = parameter("tab") === "retained" ? "retained" : "sessions";
  const covered = scope() === null && tab === "sessions" ? hosts.map((one) => one.vhost) : [vhost];
  const sessions = tab === "sessions" && (await attempt(loadSessions(covered, signal)));
  const query = { limit: PAGE_SIZE, after: parameter("from"), filter: parameter("q") };
  const path = api("bellwether", "retained", vhost);
  /** @type {TopicPage<RetainedMessage> | ApiError | false} */
  const retained = tab === "retained" && (await attempt(get(path, signal, query)));
  const mayWrite = retained && (await loadAccess(vhost, "amq.topic", signal)).write;
  return { hosts, covered, vhost, tab, sessions, retained, mayWrite };
}

/**
 * Fills a page from one virtual host after another. `from` is a virtual host and a client id,
 * joined by a line feed.
 * @param {string[]} all
 * @param {AbortSignal} signal
 * @returns {Promise<TopicPage<Row>>}
 */
async function loadSessions(all, signal) {
  const [first = "", ...clientId] = (parameter("from") ?? "").split("\n");
  const vhosts = all.filter((vhost) => vhost >= first).toSorted();
  let after = vhosts[0] === first ? clientId.join("\n") : "";
  /** @type {Row[]} */
  const items = [];
  for (let requests = 0; requests < REQUESTS_MAX && items.length < PAGE_SIZE; requests += 1) {
    const [vhost] = vhosts;
    if (vhost === undefined) break;
    const query = { limit: PAGE_SIZE - items.length, after, filter: parameter("q") };
    /** @type {TopicPage<MqttSession>} */
    const found = await get(api("bellwether", "sessions", vhost), signal, query);
    items.push(...found.items.map((session) => ({ ...session, vhost })));
    after = found.next ?? "";
    if (found.next === null) vhosts.shift();
  }
  return { items, next: vhosts.length > 0 ? `${vhosts[0]}\n${after}` : null };
}

/** @param {TopicTotals[]} hosts */
function figures(hosts) {
  const [first] = hosts;
  if (!first) return null;
  const sum = (/** @type {Exclude<keyof TopicTotals, "vhost">} */ key) =>
    hosts.reduce((total, one) => total + one[key], 0);
  // Each virtual host has limits of its own.
  const of = (/** @type {number} */ max) => (hosts.length === 1 && max ? `, of ${bytes(max)}` : "");
  return tiles([
    ["Sessions", count(sum("sessions"))],
    ["Connected", count(sum("connected"))],
    ["Pending messages", count(sum("pending"))],
    ["Retained messages", count(sum("retained"))],
    [`Memory${of(first.bytes_max)}`, bytes(sum("bytes"))],
    [`Disk${of(first.disk_bytes_max)}`, bytes(sum("disk_bytes"))],
  ]);
}

/** @param {Awaited<ReturnType<typeof load>>} data */
function view({ hosts, covered, vhost, tab, sessions, retained, mayWrite }) {
  const others = !scope() && hosts.length > 1 && ". Select another virtual host to see its own.";
  const below =
    sessions && !scope() ? "In all virtual hosts" : ["In virtual host ", name(vhost), others];
  const filter = parameter("q") || "#";
  const hasMatches = retained && "items" in retained && retained.items.length > 0;
  const deleteAll = button(
    "Delete all matches",
    () => confirmDeleteRetained(vhost, filter),
    "small danger",
  );
  return [
    heading("MQTT sessions", { below }),
    figures(hosts.filter((one) => covered.includes(one.vhost))),
    tabs(["sessions", "retained"], tab),
    sessions && listCard("sessions", searchBox("client ids and users"), sessions, sessionTable),
    retained &&
      listCard(
        "retained messages",
        [searchBox("by filter, such as a/+/#"), mayWrite && hasMatches && deleteAll],
        retained,
        (rows) => retainedTable(vhost, rows, mayWrite),
      ),
  ];
}

/**
 * @template T
 * @param {string} noun
 * @param {Child} tools
 * @param {TopicPage<T> | ApiError} result
 * @param {(rows: T[]) => Child} rowsView
 */
function listCard(noun, tools, result, rowsView) {
  const from = parameter("from");
  const none = `No ${from ? "more " : ""}${noun}${parameter("q") ? " match" : ""}`;
  const body = loaded(result, ({ items, next }) => [
    items.length > 0 ? rowsView(items) : empty("session", next ? `${none} so far` : none),
    (from || next) &&
      h(
        "nav.card-foot.row",
        { "aria-label": "Pages" },
        from && button("First", () => setQuery({ from: null }), "small"),
        next && button("Next", () => setQuery({ from: next }), "small"),
      ),
  ]);
  return h("section.card", { key: noun }, h("div.card-head", null, tools), body);
}

/** @param {Row[]} rows */
function sessionTable(rows) {
  return table(rows, (one) => [one.vhost, one.client_id], [
    { title: "Client id", cell: (one) => h("strong", null, name(one.client_id)) },
    vhostColumn(""),
    { title: "User", style: "roomy", cell: (one) => (one.user ? name(one.user) : muted("none")) },
    { title: "State", cell: state },
    { title: "Subscriptions", style: "roomy", cell: subscriptions },
    { title: "Pending", style: "number", cell: (one) => figure(one.pending) },
    { title: "Dropped", style: "number roomy", cell: (one) => figure(one.dropped) },
    actionColumn(
      (one) =>
        has("administrator") &&
        button("Delete", () => confirmDeleteSession(one.vhost, one), "small danger"),
    ),
  ]);
}

/** @param {MqttSession} session */
function state({ broker, persistent, will, expires_ms }) {
  const place = broker === null ? badge("offline", "warning") : badge(`broker ${broker}`, "good");
  return [
    chips(place, persistent && badge("persistent"), will && badge("will")),
    expires_ms !== null && h("div.hint", null, `Ends ${until(expires_ms)}`),
  ];
}

/** @param {MqttSession} session */
function subscriptions(session) {
  const shown = session.filters.slice(0, FILTERS_SHOWN);
  const more = session.subscriptions - shown.length;
  return [
    shown.map(({ filter, qos }) => h("div", null, name(filter), " ", muted(`QoS ${qos}`))),
    more > 0 && muted(`and ${count(more)} more`),
  ];
}

/**
 * @param {string} vhost
 * @param {RetainedMessage[]} rows
 * @param {boolean} mayWrite
 */
function retainedTable(vhost, rows, mayWrite) {
  return table(rows, (one) => [one.topic], [
    { title: "Topic", cell: (one) => h("strong", null, name(one.topic)) },
    { title: "Body", style: "clipped", cell: (one) => h("span.preview", null, one.preview) },
    { title: "QoS", style: "number roomy", cell: (one) => count(one.qos) },
    { title: "Size", style: "number roomy", cell: (one) => bytes(one.bytes) },
    {
      title: "Expires",
      style: "number wide",
      cell: (one) => (one.expires_ms === null ? muted("never") : until(one.expires_ms)),
    },
    actionColumn(
      (one) =>
        mayWrite && button("Delete", () => confirmDeleteRetained(vhost, one.topic), "small danger"),
    ),
  ]);
}
