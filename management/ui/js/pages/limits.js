// The limits of virtual hosts and users, and the operator policies.

import { addButton, button, card, empty, heading } from "../components/blocks.js";
import { figure } from "../components/shared.js";
import { actionColumn, localPage, pagedCard, table } from "../components/table.js";
import { code, name } from "../components/text.js";
import { api, get } from "../core/api.js";
import { h } from "../core/dom.js";
import { page } from "../core/page.js";
import { scope } from "../core/router.js";
import { confirmRemoveLimit, KINDS, openLimit } from "../forms/limits.js";
import { OPERATOR_POLICY, openPolicy } from "../forms/policies.js";
import { policyTable } from "./policies.js";

/** @import { Limit, Policy } from "../types.js" */

export function limitsPage() {
  return page("Limits", load, view);
}

/** @param {AbortSignal} signal */
async function load(signal) {
  const [vhosts, users, policies] = await Promise.all([
    get(api("vhost-limits", scope()), signal),
    get(api("user-limits"), signal),
    get(api("operator-policies", scope()), signal),
  ]);
  return { limits: [...rowsOf("vhost", vhosts), ...rowsOf("user", users)], policies };
}

/**
 * @param {Limit["kind"]} kind
 * @param {{ vhost: string, user: string, value: Record<string, number> }[]} tenants
 * @returns {Limit[]}
 */
function rowsOf(kind, tenants) {
  return tenants.flatMap((tenant) =>
    Object.entries(tenant.value).map(([key, value]) => ({ kind, owner: tenant[kind], key, value })),
  );
}

/** @param {{ limits: Limit[], policies: Policy[] }} data */
function view({ limits, policies }) {
  const below = "A limit counts on all brokers together. What already exceeds it stays.";
  const actions = [
    addButton("Limit a virtual host", () => openLimit("vhost")),
    addButton("Limit a user", () => openLimit("user")),
  ];
  const whenEmpty = empty("limit", "No limits", "Limit connections, channels or queues.");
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
    { title: "Name", cell: (one) => h("strong", null, name(one.owner)) },
    { title: "Kind", style: "roomy", cell: (one) => KINDS[one.kind].noun },
    { title: "Limit", cell: (one) => code(one.key) },
    { title: "Maximum", style: "number", cell: (one) => figure(one.value) },
    actionColumn((one) => [
      button("Edit", () => openLimit(one.kind, one), "small"),
      button("Remove", () => confirmRemoveLimit(one), "small danger"),
    ]),
  ]);
}
