// A queue's diagnosis, its replicas with their lag, and its elections.

import { bullets, card, cardBody, loaded, notice } from "../components/blocks.js";
import { degradedBadge } from "../components/degraded.js";
import { timeline } from "../components/elections.js";
import { figure } from "../components/shared.js";
import { table } from "../components/table.js";
import { badge, chips, muted, name } from "../components/text.js";
import { ApiError, api, get } from "../core/api.js";
import { h } from "../core/dom.js";
import { count, counted, sentence } from "../core/format.js";

/**
 * @import { Tone } from "../components/text.js"
 * @import { Election, Explanation, Replica } from "../types.js"
 */

/**
 * The verdicts that are not critical.
 * @type {Record<string, Tone>}
 */
const VERDICTS = {
  healthy: "good",
  moving: "accent",
  "copy missing": "warning",
  degraded: "warning",
  electing: "warning",
};

/** @type {Record<string, Tone>} */
const ROLES = {
  leader: "accent",
  down: "critical",
  stopped: "critical",
  "not responding": "critical",
};

/**
 * @param {string} vhost
 * @param {string} queue
 * @param {AbortSignal} signal
 * @returns {Promise<Election[]>}
 */
export function loadElections(vhost, queue, signal) {
  return get(api("bellwether", "elections", vhost, queue), signal, { declared: "true" });
}

/** @param {Explanation | ApiError} explanation */
export function diagnosis(explanation) {
  if (explanation instanceof ApiError)
    return notice("warning", `No diagnosis: ${explanation.message}`);
  const { verdict, summary, problems, advice } = explanation;
  const tone = VERDICTS[verdict] ?? "critical";
  return notice(
    tone === "good" && problems.length > 0 ? "warning" : tone,
    h("strong", null, summary),
    bullets(problems),
    advice.length > 0 && h("strong", null, "What to do"),
    bullets(advice),
  );
}

/**
 * @param {Explanation | ApiError} explanation
 * @param {Election[] | ApiError} elections
 */
export function replicasTab(explanation, elections) {
  const rule =
    !(explanation instanceof ApiError) &&
    muted(`A confirm needs ${counted(explanation.min_isr, "in-sync replica")}`);
  return [
    card(
      "Replicas",
      rule,
      loaded(explanation, ({ replicas }) => replicaTable(replicas)),
    ),
    card(
      "Elections",
      null,
      loaded(elections, (all) => cardBody(timeline(all))),
    ),
  ];
}

/** @param {Replica[]} replicas */
function replicaTable(replicas) {
  const hasRacks = replicas.some((one) => one.rack);
  return table(replicas, (one) => [one.broker], [
    { title: "Broker", cell: (one) => `Broker ${one.broker}` },
    { title: "Rack", hidden: !hasRacks, cell: (one) => one.rack && name(one.rack) },
    {
      title: "Role",
      cell: (one) =>
        chips(badge(sentence(one.role), ROLES[one.role]), ...one.degraded.map(degradedBadge)),
    },
    { title: "In sync", cell: (one) => (one.in_sync ? "Yes" : badge("No", "warning")) },
    { title: "Records behind", style: "number", cell: (one) => figure(one.lag) },
    { title: "Log end", style: "number roomy", cell: (one) => count(one.log_end) },
    { title: "Committed", style: "number roomy", cell: (one) => count(one.committed) },
  ]);
}
