// The sections of the menu, and the page for each URL.

import { has } from "./core/session.js";
import { clusterPage } from "./pages/cluster.js";
import { connectionPage } from "./pages/connection.js";
import { connectionsPage } from "./pages/connections.js";
import { definitionsPage } from "./pages/definitions.js";
import { exchangePage } from "./pages/exchange.js";
import { exchangesPage } from "./pages/exchanges.js";
import { limitsPage } from "./pages/limits.js";
import { linksPage } from "./pages/links.js";
import { overviewPage } from "./pages/overview.js";
import { partitionedPage } from "./pages/partitioned.js";
import { policiesPage } from "./pages/policies.js";
import { queuePage } from "./pages/queue.js";
import { queuesPage } from "./pages/queues.js";
import { sessionsPage } from "./pages/sessions.js";
import { usersPage } from "./pages/users.js";
import { vhostsPage } from "./pages/vhosts.js";

/**
 * @import { IconName } from "./components/icons.js"
 * @import { Page } from "./core/page.js"
 *
 * @typedef {object} Section
 * @property {string} path
 * @property {string} label
 * @property {IconName} icon
 * @property {(...rest: (string | undefined)[]) => Page} open Takes the rest of the path.
 * @property {Parameters<typeof has>[0]} [tag] The tag that the section needs.
 * @property {Parameters<typeof has>[0]} [orTag] Another tag that is enough.
 */

/** @type {Section[]} */
const SECTIONS = [
  { path: "", label: "Overview", icon: "overview", open: overviewPage },
  {
    path: "queues",
    label: "Queues",
    icon: "queue",
    open: (vhost, name, part) => {
      if (!vhost || !name) return queuesPage();
      return part === "partitions" ? partitionedPage(vhost, name) : queuePage(vhost, name);
    },
  },
  {
    path: "exchanges",
    label: "Exchanges",
    icon: "exchange",
    open: (vhost, name) => (vhost && name ? exchangePage(vhost, name) : exchangesPage()),
  },
  {
    path: "connections",
    label: "Connections",
    icon: "connection",
    open: (name) => (name ? connectionPage(name) : connectionsPage()),
  },
  { path: "sessions", label: "MQTT", icon: "session", open: sessionsPage, tag: "monitoring" },
  { path: "cluster", label: "Cluster", icon: "cluster", open: clusterPage, tag: "monitoring" },
  {
    path: "links",
    label: "Links",
    icon: "link",
    open: linksPage,
    tag: "policymaker",
    orTag: "monitoring",
  },
  { path: "policies", label: "Policies", icon: "policy", open: policiesPage, tag: "policymaker" },
  { path: "limits", label: "Limits", icon: "limit", open: limitsPage, tag: "administrator" },
  { path: "users", label: "Users", icon: "user", open: usersPage, tag: "administrator" },
  { path: "vhosts", label: "Virtual hosts", icon: "vhost", open: vhostsPage, tag: "administrator" },
  {
    path: "definitions",
    label: "Definitions",
    icon: "file",
    open: definitionsPage,
    tag: "administrator",
  },
];

/** The sections that the user may open. */
export function sections() {
  return SECTIONS.filter(({ tag, orTag }) => !tag || has(tag) || (orTag && has(orTag)));
}

/**
 * @param {string[]} path
 * @returns {Page | 403 | 404}
 */
export function pageAt([first, ...rest]) {
  const section = SECTIONS.find(({ path }) => path === first);
  if (!section) return 404;
  return sections().includes(section) ? section.open(...rest) : 403;
}
