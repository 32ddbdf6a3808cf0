// Dialogs that create, start, restart and delete shovels and upstreams.

import { openDialog } from "../components/dialog.js";
import {
  fields,
  newNameField,
  pairsField,
  read,
  readPairs,
  selectField,
  textField,
  vhostField,
} from "../components/fields.js";
import { name } from "../components/text.js";
import { api, refuseExisting, send } from "../core/api.js";
import { h } from "../core/dom.js";
import { has } from "../core/session.js";
import { policyVhosts } from "./policies.js";

/**
 * @import { Child } from "../core/dom.js"
 * @import { Link, Upstream } from "../types.js"
 */

export const UPSTREAM = "federation-upstream";

const URI_HINT = "Separate the brokers of one cluster with spaces.";
const placeholder = "amqps://user:password@host/vhost";

/** The virtual hosts whose links the user may change. */
export function linkVhosts() {
  return has("policymaker") ? policyVhosts() : [];
}

export function openShovel() {
  const body = () => [
    endFields("Source", "src"),
    endFields("Target", "dest"),
    pairsField("Other keys", "other", "src-exchange-key = orders.#"),
  ];
  openNew("shovel", body, (form) => ({ ...readEnd(form, "src"), ...readEnd(form, "dest") }));
}

export function openUpstream() {
  const body = () => [
    textField("URI", "uri", { placeholder, required: true }, URI_HINT),
    pairsField("Other keys", "other", "expires = 3600000"),
    h("p.hint", null, `To use it, give a policy the key ${UPSTREAM} with this name.`),
  ];
  openNew(UPSTREAM, body, (form) => ({ uri: uris(read(form, "uri")) }));
}

/**
 * @param {string} component
 * @param {() => Child} body
 * @param {(form: FormData) => object} readValue
 */
function openNew(component, body, readValue) {
  const noun = nounOf(component);
  openDialog({
    title: `New ${noun}`,
    body: () => [
      fields(newNameField(), vhostField(linkVhosts())),
      body(),
      has("administrator") &&
        textField("Owner", "owner", {}, "The user whose permissions apply here, if not you."),
    ],
    action: `Create ${noun}`,
    submit: async ({ form }) => {
      const path = api("parameters", component, read(form, "vhost"), read(form, "name"));
      await refuseExisting(`${path}?masked=true`, `Another ${noun} has this name.`);
      const value = { ...readValue(form), ...readPairs(read(form, "other")) };
      await send("PUT", path, { value, owner: read(form, "owner") });
      return [`Created ${noun} `, name(read(form, "name")), "."];
    },
  });
}

/**
 * @param {string} label
 * @param {string} end
 */
function endFields(label, end) {
  const hint = `Leave it empty for this virtual host. ${URI_HINT}`;
  return [
    textField(`${label} URI`, `${end}-uri`, { placeholder }, hint),
    fields(
      selectField(`${label} type`, `${end}-type`, ["queue", "exchange"]),
      textField(`${label} name`, `${end}-name`, { required: true }),
    ),
  ];
}

/**
 * @param {FormData} form
 * @param {string} end
 */
function readEnd(form, end) {
  const here = `amqp:///${encodeURIComponent(read(form, "vhost"))}`;
  return {
    [`${end}-uri`]: uris(read(form, `${end}-uri`).trim() || here),
    [`${end}-${read(form, `${end}-type`)}`]: read(form, `${end}-name`),
  };
}

/** @param {string} text */
function uris(text) {
  const all = text.trim().split(/\s+/);
  return all.length === 1 ? all[0] : all;
}

/** @param {string} component */
function nounOf(component) {
  return component === UPSTREAM ? "upstream" : component;
}

/** @param {Link} link */
export function confirmRestart(link) {
  const isShovel = link.kind === "shovel";
  openDialog({
    title: ["Restart ", name(link.name), "?"],
    body: () => h("p", null, `${isShovel ? "It" : "Each link of this upstream"} reconnects.`),
    action: "Restart",
    submit: async () => {
      await send("DELETE", restartPath(link));
      return ["Restarted ", name(link.name), "."];
    },
  });
}

/** @param {Link} link A link that a restore has left stopped. */
export function confirmStart(link) {
  const what = link.kind === "shovel" ? "It" : "Each link of this upstream";
  const risk = "If the cluster of the backup still runs, both move the same messages.";
  openDialog({
    title: ["Start ", name(link.name), "?"],
    body: () => h("p", null, `${what} connects and moves messages at once. ${risk}`),
    action: "Start",
    danger: true,
    submit: async () => {
      await send("DELETE", restartPath(link));
      return ["Started ", name(link.name), "."];
    },
  });
}

/** @param {Link} link */
function restartPath(link) {
  return link.kind === "shovel"
    ? api("shovels", "vhost", link.vhost, link.name, "restart")
    : api("federation-links", "vhost", link.vhost, link.id, "any", "restart");
}

/**
 * @param {string} component
 * @param {Link | Upstream} row
 */
export function confirmDelete(component, row) {
  const noun = nounOf(component);
  const loss = "A source queue keeps its messages. Copies that wait behind an exchange are lost.";
  openDialog({
    title: [`Delete ${noun} `, name(row.name), "?"],
    body: () => h("p", null, loss),
    action: `Delete ${noun}`,
    danger: true,
    submit: async () => {
      await send("DELETE", api("parameters", component, row.vhost, row.name));
      return [`Deleted ${noun} `, name(row.name), "."];
    },
  });
}
