// ZooKeeper's state, as each broker sees it.

import { h } from "../core/dom.js";
import { count, duration, UNKNOWN } from "../core/format.js";
import { card, cardBody } from "./blocks.js";
import { table } from "./table.js";
import { badge, name } from "./text.js";

/** @import { Broker, Cluster } from "../types.js" */

/**
 * A standalone broker and a development cluster have no ZooKeeper, and so no card.
 * @param {Cluster} cluster
 */
export function zooKeeperCard({ brokers, zookeeper: ensemble }) {
  const sessions = brokers.flatMap((broker) => broker.zookeeper ?? []);
  if (sessions.length === 0) return null;
  const isReachable = sessions.some((session) => session.connected);
  const reachable = ensemble?.warning ? badge("Degraded", "warning") : badge("Reachable", "good");
  return card(
    "ZooKeeper",
    isReachable ? reachable : badge("Unreachable", "critical"),
    ensemble && cardBody(h("p", null, ensemble.summary)),
    table(brokers, (one) => [String(one.id)], [
      { title: "Broker", cell: (one) => `Broker ${one.id}` },
      { title: "Session", cell: sessionBadge },
      {
        title: "Ensemble",
        style: "roomy",
        cell: ({ zookeeper }) => (zookeeper ? name(zookeeper.ensemble) : UNKNOWN),
      },
      {
        title: "Session timeout",
        style: "number roomy",
        cell: (one) => duration(one.zookeeper?.session_timeout_ms),
      },
      { title: "Disconnects", style: "number", cell: (one) => count(one.zookeeper?.disconnects) },
    ]),
  );
}

/** @param {Broker} broker */
function sessionBadge({ zookeeper, live }) {
  if (!zookeeper) return live ? UNKNOWN : badge("No session", "critical");
  return zookeeper.connected ? badge("Connected", "good") : badge("Disconnected", "critical");
}
