// The list of virtual hosts.

import { addButton, button, empty, heading } from "../components/blocks.js";
import { figure } from "../components/shared.js";
import { actionColumn, localPage, pagedCard, table } from "../components/table.js";
import { name } from "../components/text.js";
import { api, get } from "../core/api.js";
import { h } from "../core/dom.js";
import { rate } from "../core/format.js";
import { page } from "../core/page.js";
import { href } from "../core/router.js";
import { confirmDeleteVhost, openNewVhost } from "../forms/vhosts.js";

/** @import { VirtualHost } from "../types.js" */

export function vhostsPage() {
  return page("Virtual hosts", (signal) => get(api("vhosts"), signal), view);
}

/** @param {VirtualHost[]} vhosts */
function view(vhosts) {
  const below = "Each virtual host has its own queues, exchanges, policies and permissions.";
  const whenEmpty = empty("vhost", "No virtual hosts");
  return [
    heading("Virtual hosts", { below, actions: addButton("New virtual host", openNewVhost) }),
    pagedCard(
      localPage(vhosts, (one) => one.name),
      { noun: "virtual hosts", whenEmpty },
      (rows) =>
        table(rows, (one) => [one.name], [
          { title: "Name", cell: nameCell },
          {
            title: "Queues",
            style: "number roomy",
            cell: (one) => figure(one.object_totals?.queues),
          },
          { title: "Ready", style: "number", cell: (one) => figure(one.messages_ready) },
          {
            title: "Unacked",
            style: "number roomy",
            cell: (one) => figure(one.messages_unacknowledged),
          },
          {
            title: "Publish",
            style: "number roomy",
            cell: (one) => figure(one.message_stats?.publish_details?.rate, rate),
          },
          actionColumn(
            (one) =>
              one.name !== "/" && button("Delete", () => confirmDeleteVhost(one), "small danger"),
          ),
        ]),
    ),
  ];
}

/** @param {VirtualHost} vhost */
function nameCell(vhost) {
  return [
    h("a", { href: href([""], { vhost: vhost.name }) }, name(vhost.name)),
    vhost.description && h("div.hint", null, vhost.description),
  ];
}
