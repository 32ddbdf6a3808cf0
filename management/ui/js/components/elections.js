// The timeline of leader elections. One broker failure causes an election in every queue that it
// led, so elections with the same cause that follow each other closely form one event.

import { h } from "../core/dom.js";
import { age, clock, counted, dateTime, duration, sentence } from "../core/format.js";
import { empty } from "./blocks.js";
import { table } from "./table.js";
import { badge, muted, queueLink } from "./text.js";

/**
 * @import { Election } from "../types.js"
 * @import { Tone } from "./text.js"
 * @typedef {{ newest: Election, oldest: Election, all: Election[] }} Event
 */

const SAME_EVENT_MS = 10_000;
const EVENTS_MAX = 20;
const ROWS_MAX = 50;

/** @type {Record<string, [Tone, (broker: string) => string]>} */
const CAUSES = {
  "process gone": ["critical", (broker) => `${broker} died`],
  "session expired": ["critical", (broker) => `${broker} lost its coordinator session`],
  unreachable: ["critical", (broker) => `${broker} became unreachable`],
  forced: ["critical", () => "An operator forced an unclean election"],
  resigned: ["warning", (broker) => `${broker} resigned`],
  // Only a shutdown is recorded as `drained`. An operator's drain is recorded as `moved`.
  drained: ["accent", (broker) => `${broker} shut down`],
  moved: ["accent", (broker) => `Leadership moved away from ${broker.toLowerCase()}`],
  declared: ["good", () => "First leader after the declaration"],
};

/** @param {Election[]} elections Newest first. */
export function timeline(elections) {
  if (elections.length === 0) {
    return empty(
      "cluster",
      "No leader has changed",
      "Failovers and drains appear here, with their cause and duration.",
    );
  }
  return h("ol.timeline", null, group(elections).slice(0, EVENTS_MAX).map(event));
}

/** @param {Election[]} elections */
function group(elections) {
  /** @type {Event[]} */
  const events = [];
  for (const election of elections) {
    const same = events.findLast(
      ({ oldest }) =>
        oldest.cause === election.cause &&
        oldest.from === election.from &&
        oldest.at_ms - election.at_ms < SAME_EVENT_MS,
    );
    if (same) {
      same.oldest = election;
      same.all.push(election);
    } else events.push({ newest: election, oldest: election, all: [election] });
  }
  return events;
}

/** @param {Event} event */
function event({ newest, oldest, all }) {
  const from = newest.from === null ? "The leader" : `Broker ${newest.from}`;
  const [tone, title] = CAUSES[newest.cause] ?? ["accent", () => sentence(newest.cause)];
  const leaders = [...new Set(all.map((one) => one.to))].sort((a, b) => a - b);
  const to = `${leaders.length > 1 ? "brokers" : "broker"} ${leaders.join(", ")}`;
  const slowest = duration(Math.max(...all.map((one) => one.took_ms)));
  const summary = `${counted(all.length, "election")}, won by ${to} ${all.length > 1 ? "within" : "in"} ${slowest}`;
  return h(
    "li.event",
    { key: `${oldest.at_ms} ${oldest.cause} ${oldest.from}`, class: tone },
    h(
      "div.row",
      null,
      h("strong", null, title(from)),
      badge(newest.cause, tone),
      muted(`${dateTime(oldest.at_ms)} · ${age(oldest.at_ms)} ago`),
    ),
    newest.reason && h("p", null, sentence(newest.reason)),
    h("details", null, h("summary.muted", null, summary), details(all)),
  );
}

/** @param {Election[]} elections */
function details(elections) {
  const hidden = elections.length - ROWS_MAX;
  return [
    table(elections.slice(0, ROWS_MAX), (one) => [one.vhost, one.queue, one.epoch], [
      { title: "Queue", cell: (one) => queueLink(one.vhost, one.queue, "replicas") },
      { title: "Time", style: "roomy", cell: (one) => clock(one.at_ms) },
      { title: "New leader", cell: (one) => `Broker ${one.to}` },
      { title: "Epoch", style: "number roomy", cell: (one) => one.epoch },
      { title: "Took", style: "number", cell: (one) => duration(one.took_ms) },
    ]),
    hidden > 0 && h("p.hint", null, `And ${counted(hidden, "more election")}.`),
  ];
}
