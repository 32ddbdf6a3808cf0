// Dialogs that create, change and delete a policy.

import { openDialog } from "../components/dialog.js";
import {
  fields,
  pairsField,
  read,
  readPairs,
  selectField,
  textField,
  vhostField,
} from "../components/fields.js";
import { name, pairs } from "../components/text.js";
import { api, refuseExisting, send } from "../core/api.js";
import { h } from "../core/dom.js";
import { has, permittedVhosts, visibleVhosts } from "../core/session.js";
import { OPTIONS, optionFields, readOptions } from "./queues.js";

/** @import { Policy } from "../types.js" */

/** The virtual hosts whose policies the user may change. */
export function policyVhosts() {
  return has("administrator") ? visibleVhosts() : permittedVhosts();
}

/** @param {Policy} [policy] The policy to change. */
export function openPolicy(policy) {
  openDialog({
    title: policy ? ["Edit policy ", name(policy.name)] : "New policy",
    body: () => [
      !policy && fields(textField("Name", "name", { required: true }), vhostField(policyVhosts())),
      definitionFields(policy),
    ],
    action: "Save policy",
    submit: async ({ form }) => {
      const title = policy?.name ?? read(form, "name");
      const path = api("policies", policy?.vhost ?? read(form, "vhost"), title);
      if (!policy) await refuseExisting(path, "A policy with this name already exists.");
      await send("PUT", path, {
        pattern: read(form, "pattern"),
        "apply-to": read(form, "apply-to"),
        priority: Number(read(form, "priority")),
        definition: { ...readOptions(form, ""), ...readPairs(read(form, "other")) },
        bellwether_native: policy?.bellwether_native,
      });
      return ["Saved policy ", name(title), "."];
    },
  });
}

/** @param {Policy} [policy] */
function definitionFields(policy) {
  // An empty field means "not set", so an empty value has to be listed with the other keys.
  const others = Object.entries(policy?.definition ?? {}).filter(
    ([key, value]) => value === "" || OPTIONS.every(([known]) => known !== key),
  );
  const kinds = ["queues", "classic_queues", "quorum_queues", "streams", "exchanges", "all"];
  const targets = new Set([...kinds, policy?.["apply-to"] ?? "all"]);
  return [
    textField(
      "Pattern",
      "pattern",
      { placeholder: "^orders\\.", required: !policy, current: policy?.pattern },
      "A regular expression. It matches any part of a name unless it has ^ and $.",
    ),
    fields(
      selectField("Applies to", "apply-to", [...targets], policy?.["apply-to"]),
      textField("Priority", "priority", { type: "number", current: policy?.priority ?? 0 }),
    ),
    optionFields(policy?.definition),
    pairsField("Other keys", "other", "alternate-exchange = unrouted", Object.fromEntries(others)),
    h(
      "p.hint",
      null,
      "A lower limit or TTL applies at once, and can drop messages that are already queued.",
    ),
  ];
}

/** @param {Policy} policy */
export function confirmDeletePolicy(policy) {
  openDialog({
    title: ["Delete policy ", name(policy.name), "?"],
    body: () => [
      h(
        "p",
        null,
        "What it matches in virtual host ",
        name(policy.vhost),
        " loses these settings, and another policy may apply instead:",
      ),
      pairs(policy.definition),
    ],
    action: "Delete policy",
    danger: true,
    submit: async () => {
      await send("DELETE", api("policies", policy.vhost, policy.name));
      return ["Deleted policy ", name(policy.name), "."];
    },
  });
}
