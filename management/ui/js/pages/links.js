// Shovels and federation links with their status, and the upstreams.

import { addButton, button, card, empty, heading } from "../components/blocks.js";
import { vhostColumn } from "../components/shared.js";
import { actionColumn, localPage, pagedCard, table } from "../components/table.js";
import { badge, code, muted, name, prose } from "../components/text.js";
import { api, get } from "../core/api.js";
import { h } from "../core/dom.js";
import { count, counted, dateTime, rate } from "../core/format.js";
import { page } from "../core/page.js";
import { scope } from "../core/router.js";
import {
  confirmDelete,
  confirmRestart,
  confirmStart,
  linkVhosts,
  openShovel,
  openUpstream,
  UPSTREAM,
} from "../forms/links.js";

/**
 * @import { Tone } from "../components/text.js"
 * @import { Link, LinkEnd, Upstream } from "../types.js"
 */

/** @type {Record<string, Tone | undefined>} */
const TONES = { running: "good", blocked: "warning", stopped: "warning", down: "critical" };

export function linksPage() {
  /** @param {AbortSignal} signal */
  const load = (signal) =>
    Promise.all([
      get(api("bellwether", "links", scope()), signal),
      get(api("parameters", UPSTREAM, scope()), signal, { masked: "true" }),
    ]);
  return page("Links", load, view);
}

/** @param {[Link[], Upstream[]]} data */
function view([links, upstreams]) {
  const below = "Shovels and federation move messages between clusters and virtual hosts.";
  const actions = linkVhosts().length > 0 && [
    button("New upstream", openUpstream),
    addButton("New shovel", openShovel),
  ];
  const whenEmpty = empty("link", "No links", "Add a shovel, or an upstream and a policy for it.");
  const shown = localPage(links, (one) => one.name);
  return [
    heading("Links", { below, actions }),
    pagedCard(shown, { noun: "links", whenEmpty }, linkTable),
    upstreams.length > 0 && card("Upstreams", null, upstreamTable(upstreams)),
  ];
}

/** @param {Link[]} rows */
function linkTable(rows) {
  return table(rows, (one) => [one.id], [
    { title: "Name", cell: title },
    vhostColumn(),
    { title: "From", style: "roomy", cell: (one) => end(one.source) },
    { title: "To", style: "roomy", cell: (one) => end(one.target) },
    { title: "State", cell: state },
    { title: "Rate", style: "number roomy", cell: (one) => rate(one.rate) },
    {
      title: "Backlog",
      style: "number",
      cell: (one) => count(one.backlog === null ? null : one.backlog + (one.pending ?? 0)),
    },
    actionColumn(
      (one) =>
        linkVhosts().includes(one.vhost) && [
          one.state === "stopped"
            ? button("Start", () => confirmStart(one), "small")
            : button("Restart", () => confirmRestart(one), "small"),
          one.kind === "shovel" && deleteButton("shovel", one),
        ],
    ),
  ]);
}

/** @param {Link} link */
function title(link) {
  const kind = link.kind === "shovel" ? "Shovel" : `Federated ${link.kind}`;
  return [h("strong", null, name(link.name)), hint(`${kind} on broker ${link.broker ?? "–"}`)];
}

/** @param {LinkEnd} at */
function end(at) {
  const resource = at.queue ?? at.exchange;
  return [resource === null ? muted("By routing key") : name(resource), hint(at.uri)];
}

/** @param {Link} link */
function state(link) {
  const duplicates = link.possible_duplicates ?? 0;
  const unroutable = link.unroutable ?? 0;
  return [
    badge(link.state, TONES[link.state]),
    link.reason && hint(`Since ${dateTime(link.since_ms)}: ${link.reason}`),
    link.state === "running" && link.exactly_once && hint("Exactly once"),
    duplicates > 0 && hint(counted(duplicates, "possible duplicate")),
    unroutable > 0 && hint(`${counted(unroutable, "unroutable message")} dropped`),
  ];
}

/** @param {Upstream[]} rows */
function upstreamTable(rows) {
  return table(rows, (one) => [one.vhost, one.name], [
    { title: "Name", cell: (one) => h("strong", null, name(one.name)) },
    vhostColumn(),
    { title: "Addresses", cell: (one) => code([one.value.uri].flat().join(" ")) },
    actionColumn((one) => linkVhosts().includes(one.vhost) && deleteButton(UPSTREAM, one)),
  ]);
}

/**
 * @param {string} component
 * @param {Link | Upstream} row
 */
function deleteButton(component, row) {
  return button("Delete", () => confirmDelete(component, row), "small danger");
}

/** @param {string} text */
function hint(text) {
  return h("p.hint", null, prose(text));
}
