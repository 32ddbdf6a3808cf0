// Dialogs that create, change and delete a policy or an operator policy.

import { acceptsDeadLetterTarget } from "../components/dead-letters.js";
import { confirmWarnings, openDialog } from "../components/dialog.js";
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
import { name, pairs } from "../components/text.js";
import { ApiError, api, attempt, refuseExisting, send } from "../core/api.js";
import { h } from "../core/dom.js";
import { has, permittedVhosts, visibleVhosts } from "../core/session.js";
import { deduplicationFields, editedKeys, readDeduplication } from "./deduplication.js";
import { OPTIONS, optionFields, readOptions } from "./queues.js";

/** @import { Arguments, Policy, PolicyPreview } from "../types.js" */

const QUEUE_TARGETS = ["queues", "classic_queues", "quorum_queues", "streams"];

/** What the dialogs need to know about a kind of policy. */
export const POLICY = {
  noun: "policy",
  route: "policies",
  targets: [...QUEUE_TARGETS, "exchanges", "all"],
  options: OPTIONS,
  otherExample: "alternate-exchange = unrouted",
};

/** @type {typeof POLICY} */
export const OPERATOR_POLICY = {
  noun: "operator policy",
  route: "operator-policies",
  targets: QUEUE_TARGETS,
  options: OPTIONS.filter(([key]) => !/^(dead-letter|delayed-retry|consumer)-/.test(key)),
  otherExample: "",
};

/** The virtual hosts whose policies the user may change. */
export function policyVhosts() {
  return has("administrator") ? visibleVhosts() : permittedVhosts();
}

/**
 * @param {typeof POLICY} kind
 * @param {Policy} [policy] The policy to change.
 */
export function openPolicy(kind, policy) {
  openDialog({
    title: policy ? [`Edit ${kind.noun} `, name(policy.name)] : `New ${kind.noun}`,
    body: (form) => [
      !policy && fields(newNameField(), vhostField(policyVhosts())),
      definitionFields(kind, form, policy),
    ],
    action: `Save ${kind.noun}`,
    submit: async ({ form }) => {
      const title = policy?.name ?? read(form, "name");
      const vhost = policy?.vhost ?? read(form, "vhost");
      const path = api(kind.route, vhost, title);
      if (!policy) await refuseExisting(path, "A policy with this name already exists.");
      const body = {
        pattern: read(form, "pattern"),
        "apply-to": read(form, "apply-to"),
        priority: Number(read(form, "priority")),
        definition: {
          ...readOptions(form, "", policy?.definition),
          ...readDeduplication(form, ""),
          ...readPairs(read(form, "other")),
        },
        bellwether_native: policy?.bellwether_native,
      };
      const definition = /** @type {Arguments} */ (body.definition);
      if (!(await acceptsDeadLetterTarget(vhost, definition))) return false;
      const warnings = await previewWarnings(kind, [vhost, title], body);
      const question = [`Save ${kind.noun} `, name(title), "?"];
      if (warnings.length > 0 && !(await confirmWarnings(question, warnings, "Save anyway")))
        return false;
      await send("PUT", path, body);
      return [`Saved ${kind.noun} `, name(title), "."];
    },
  });
}

/**
 * What the change would displace or drop, and what would outrank it.
 * @param {typeof POLICY} kind
 * @param {string[]} segments The rest of the path.
 * @param {object} body
 */
async function previewWarnings(kind, segments, body) {
  const path = api("bellwether", "policy-preview", ...segments);
  const request = kind === OPERATOR_POLICY ? { ...body, operator: true } : body;
  /** @type {PolicyPreview | ApiError} */
  const preview = await attempt(send("POST", path, request));
  if (!(preview instanceof ApiError))
    return preview.warnings.map((text) => text.replace(/\.?$/, "."));
  if (preview.status === 400 || preview.status === 403) throw preview;
  // A policy may be the remedy for a cluster that is too unhealthy to preview it.
  return [`It is unknown what this ${kind.noun} would displace or drop: ${preview.message}`];
}

/**
 * @param {typeof POLICY} kind
 * @param {FormData} form
 * @param {Policy} [policy]
 */
function definitionFields(kind, form, policy) {
  const edited = [...OPTIONS.map(([key]) => key), ...editedKeys(policy?.definition ?? {})];
  // An empty field means "not set", so an empty value has to be listed with the other keys.
  const others = Object.entries(policy?.definition ?? {}).filter(
    ([key, value]) => value === "" || !edited.includes(key),
  );
  const targets = new Set([...kind.targets, policy?.["apply-to"] ?? "queues"]);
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
    optionFields(policy?.definition, kind.options),
    kind === POLICY && deduplicationFields(form, policy?.definition),
    (kind === POLICY || others.length > 0) &&
      pairsField("Other keys", "other", kind.otherExample, Object.fromEntries(others)),
    h(
      "p.hint",
      null,
      "A lower length limit applies at once, and can drop messages that are already queued. Those messages keep their TTL.",
    ),
  ];
}

/**
 * @param {typeof POLICY} kind
 * @param {Policy} policy
 */
export function confirmDeletePolicy(kind, policy) {
  openDialog({
    title: [`Delete ${kind.noun} `, name(policy.name), "?"],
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
    action: `Delete ${kind.noun}`,
    danger: true,
    submit: async () => {
      const warnings = await previewWarnings(kind, [policy.vhost, policy.name, "deletion"], {});
      const question = [`Delete ${kind.noun} `, name(policy.name), "?"];
      if (warnings.length > 0 && !(await confirmWarnings(question, warnings, "Delete anyway")))
        return false;
      await send("DELETE", api(kind.route, policy.vhost, policy.name));
      return [`Deleted ${kind.noun} `, name(policy.name), "."];
    },
  });
}
