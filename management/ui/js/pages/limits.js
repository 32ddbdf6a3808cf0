// The limits of virtual hosts and users, and the operator policies.

import { addButton, button, card, empty, heading } from "../components/blocks.js";
import { figure } from "../components/shared.js";
import { actionColumn, localPage, pagedCard, table } from "../components/table.js";
import { badge, code, name } from "../components/text.js";
import { api, get } from "../core/api.js";
import { h } from "../core/dom.js";
import { bytes, count } from "../core/format.js";
import { page } from "../core/page.js";
import { scope } from "../core/router.js";
import { confirmRemoveLimit, KINDS, openLimit } from "../forms/limits.js";
import { OPERATOR_POLICY, openPolicy } from "../forms/policies.js";
import { policyTable } from "./policies.js";

/** @import { Limit, Policy } from "../types.js" */

// The same share as in the alert.
const WARNING_SHARE = 0.8;

export function limitsPage() {
  return page("Limits", load, view);
}

/** @param {AbortSignal} signal */
async function load(signal) {
  const [all, policies] = await Promise.all([
    get(api("bellwether", "limits"), signal),
    get(api("operator-policies", scope()), signal),
  ]);
  return { limits: all.map(rowOf).filter(isInScope), policies };
}

/**
 * @param {Pick<Limit, "kind" | "value" | "used"> & { name: string, limit: string }} listed
 * @returns {Limit}
 */
function rowOf({ kind, name: owner, limit: key, value, used }) {
  return { kind, owner, key, value, used };
}

/** @param {Limit} limit */
function isInScope({ kind, owner }) {
  return kind === "user" || !scope() || owner === scope();
}

/** @param {{ limits: Limit[], policies: Policy[] }} data */
function view({ limits, policies }) {
  const below = "A limit counts on all brokers together. What already exceeds it stays.";
  const actions = [
    addButton("Limit a virtual host", () => openLimit("vhost")),
    addButton("Limit a user", () => openLimit("user")),
  ];
  const whenEmpty = empty("limit", "No limits", "Limit connections, queues or bytes.");
  return [
    heading("Limits", { below, actions }),
    pagedCard(
      localPage(limits, (one) => one.owner),
      { noun: "limits", whenEmpty },
      limitTable,
    ),
    card(
      "Operator policies",
      button("New operator policy", () => openPolicy(OPERATOR_POLICY), "small"),
      policies.length > 0
        ? policyTable(OPERATOR_POLICY, policies)
        : empty("policy", "No operator policies", "They cap what queues and policies may set."),
    ),
  ];
}

/** @param {Limit[]} rows */
function limitTable(rows) {
  return table(rows, (one) => [one.kind, one.owner, one.key], [
    {
      title: "Name",
      cell: (one) => [h("strong", null, name(one.owner)), h("div.hint.phone", null, one.key)],
    },
    { title: "Kind", style: "roomy", cell: (one) => KINDS[one.kind].noun },
    { title: "Limit", style: "roomy", cell: (one) => code(one.key) },
    { title: "Used", style: "number", cell: usage },
    { title: "Maximum", style: "number roomy", cell: (one) => amount(one, one.value) },
    actionColumn((one) => [
      button("Edit", () => openLimit(one.kind, one), "small"),
      button("Remove", () => confirmRemoveLimit(one), "small danger"),
    ]),
  ]);
}

/** @param {Limit} limit */
function usage(limit) {
  const maximum = h("div.hint.phone", null, "of ", amount(limit, limit.value));
  return [warning(limit), " ", amount(limit, limit.used), maximum];
}

/**
 * @param {Limit} limit
 * @param {number} value
 */
function amount({ key }, value) {
  return figure(value, key === "max-bytes" ? bytes : count);
}

/** @param {Limit} limit */
function warning({ used, value }) {
  if (used >= value) return badge("reached", "critical");
  return used >= value * WARNING_SHARE && badge("nearly reached", "warning");
}
