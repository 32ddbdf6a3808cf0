// The groups of a grouped queue: their number, the longest, and those that wait for a retry.

import { card, cardBody, empty, facts, loaded } from "../components/blocks.js";
import { table } from "../components/table.js";
import { code, muted, name } from "../components/text.js";
import { api, attempt, get } from "../core/api.js";
import { count, UNKNOWN, until } from "../core/format.js";

/**
 * @import { ApiError } from "../core/api.js"
 * @import { Group, Groups } from "../types.js"
 */

/**
 * @param {string} vhost
 * @param {string} queue
 * @param {AbortSignal} signal
 * @returns {Promise<Groups | ApiError>}
 */
export function loadGroups(vhost, queue, signal) {
  return attempt(get(api("bellwether", "queues", vhost, queue, "groups"), signal));
}

/** @param {Groups | ApiError} result */
export function groupsTab(result) {
  const { longest = [], retrying = [] } = "longest" in result ? result : {};
  return [
    card("Groups", null, loaded(result, summary)),
    longest.length > 0 && card("Longest groups", null, groupTable(longest)),
    retrying.length > 0 && card("Blocked by a retry", null, groupTable(retrying)),
  ];
}

/** @param {Groups} groups */
function summary({ group_by, groups, retrying_groups }) {
  if (groups === 0) {
    return empty("queue", "No groups", ["No unsettled message has a ", code(group_by), " value."]);
  }
  return cardBody(
    facts([
      ["Grouped by", code(group_by)],
      ["Groups with messages", count(groups)],
      ["Blocked by a retry", count(retrying_groups)],
    ]),
  );
}

/** @param {Group[]} groups */
function groupTable(groups) {
  return table(groups, (one) => [one.key, one.key_hex], [
    { title: "Key", cell: key },
    { title: "Messages", style: "number", cell: (one) => count(one.messages) },
    { title: "Head", style: "number roomy", cell: (one) => muted(`#${one.head_offset}`) },
    {
      title: "Next retry",
      style: "number",
      cell: (one) => (one.retry_at_ms === null ? muted("none") : until(one.retry_at_ms)),
    },
  ]);
}

/** @param {Group} group */
function key({ key, key_hex }) {
  if (key !== null) return name(key);
  return key_hex ? code(`0x${key_hex}`) : UNKNOWN;
}
