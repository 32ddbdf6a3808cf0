// The cluster's health issues, which are those of `bellwether cluster status`.

import { api, get } from "../core/api.js";
import { h } from "../core/dom.js";
import { scope } from "../core/router.js";
import { icon } from "./icons.js";
import { muted, name, prose, queueLink } from "./text.js";

/** @import { Issue } from "../types.js" */

/**
 * @param {AbortSignal | null} signal
 * @returns {Promise<Issue[]>}
 */
export function loadIssues(signal) {
  return get(api("bellwether", "issues"), signal);
}

/** @param {Issue} issue */
export function issueRow({ severity, text, count: total, queues }) {
  const links = queues.map((queue, index) => [
    index === 0 ? muted(" — ") : ", ",
    queueLink(queue.vhost, queue.name),
    queue.vhost !== scope() && muted(" in ", name(queue.vhost)),
  ]);
  const rest = total > queues.length && muted(" and more");
  return h(
    "li.issue",
    { class: severity },
    icon(severity),
    h("p", null, h("span.for-readers", null, `${severity}: `), prose(text), links, rest),
  );
}
