// The list of exchanges.

import { addButton, empty, heading } from "../components/blocks.js";
import { rateColumn, vhostColumn } from "../components/shared.js";
import { loadPage, pagedCard, table } from "../components/table.js";
import { badge, chips, exchangeLink, name, pairs } from "../components/text.js";
import { api } from "../core/api.js";
import { page } from "../core/page.js";
import { scope } from "../core/router.js";
import { permittedVhosts } from "../core/session.js";
import { openNewExchange } from "../forms/exchanges.js";

/** @import { Exchange, Paged } from "../types.js" */

export function exchangesPage() {
  return page("Exchanges", (signal) => loadPage(api("exchanges", scope()), signal), view);
}

/** @param {Paged<Exchange>} exchanges */
function view(exchanges) {
  const add = permittedVhosts("configure").length > 0 && addButton("New exchange", openNewExchange);
  const whenEmpty = empty(
    "exchange",
    "No exchanges",
    "An exchange routes messages to the queues that are bound to it.",
  );
  return [
    heading("Exchanges", { actions: add }),
    pagedCard(exchanges, { noun: "exchanges", whenEmpty }, (rows) =>
      table(rows, (one) => [one.vhost, one.name], [
        { title: "Name", sort: "name", cell: (one) => exchangeLink(one.vhost, one.name) },
        vhostColumn(""),
        { title: "Type", sort: "type", cell: (one) => badge(one.type, "accent") },
        {
          title: "Settings",
          style: "roomy narrow",
          cell: (one) => chips(exchangeFlags(one), pairs(one.arguments)),
        },
        { title: "Policy", style: "roomy", cell: (one) => one.policy && name(one.policy) },
        rateColumn("Publish", "publish_in_details"),
        rateColumn("To queues", "publish_out_details", "roomy"),
        rateColumn("Dropped", "drop_unroutable_details"),
        rateColumn("Returned", "return_unroutable_details", "wide"),
      ]),
    ),
  ];
}

/** @param {Exchange} exchange */
export function exchangeFlags({ internal, auto_delete }) {
  return [internal && badge("internal"), auto_delete && badge("auto-delete")];
}
