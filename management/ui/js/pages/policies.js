// The list of policies.

import { addButton, button, empty, heading } from "../components/blocks.js";
import { vhostColumn } from "../components/shared.js";
import { actionColumn, localPage, pagedCard, table } from "../components/table.js";
import { code, name, pairs } from "../components/text.js";
import { api, get } from "../core/api.js";
import { h } from "../core/dom.js";
import { page } from "../core/page.js";
import { scope } from "../core/router.js";
import { confirmDeletePolicy, openPolicy, POLICY, policyVhosts } from "../forms/policies.js";

/** @import { Policy } from "../types.js" */

export function policiesPage() {
  return page("Policies", (signal) => get(api("policies", scope()), signal), view);
}

/** @param {Policy[]} policies */
function view(policies) {
  const below = "Of the policies that match a name, the one with the highest priority applies.";
  const add = policyVhosts().length > 0 && addButton("New policy", () => openPolicy(POLICY));
  const whenEmpty = empty(
    "policy",
    "No policies",
    "A policy sets limits or dead-lettering for every queue whose name matches a pattern.",
  );
  return [
    heading("Policies", { below, actions: add }),
    pagedCard(
      localPage(policies, (one) => one.name),
      { noun: "policies", whenEmpty },
      (rows) => policyTable(POLICY, rows),
    ),
  ];
}

/**
 * @param {typeof POLICY} kind
 * @param {Policy[]} rows
 */
export function policyTable(kind, rows) {
  return table(rows, (one) => [one.vhost, one.name], [
    { title: "Name", cell: (one) => h("strong", null, name(one.name)) },
    vhostColumn(),
    { title: "Pattern", cell: (one) => code(one.pattern) },
    { title: "Applies to", style: "wide", cell: (one) => one["apply-to"] },
    { title: "Priority", style: "number roomy", cell: (one) => one.priority },
    {
      title: "Definition",
      style: "roomy",
      cell: (one) => [
        pairs(one.definition),
        one.remarks?.map((remark) => h("p.hint", null, remark)),
      ],
    },
    actionColumn(
      (one) =>
        policyVhosts().includes(one.vhost) && [
          button("Edit", () => openPolicy(kind, one), "small"),
          button("Delete", () => confirmDeletePolicy(kind, one), "small danger"),
        ],
    ),
  ]);
}
