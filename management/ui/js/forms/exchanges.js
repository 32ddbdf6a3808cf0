// Dialogs that declare and delete an exchange.

import { openDialog } from "../components/dialog.js";
import {
  checkbox,
  more,
  newNameField,
  read,
  selectField,
  textField,
  vhostField,
} from "../components/fields.js";
import { name } from "../components/text.js";
import { api, refuseExisting, send } from "../core/api.js";
import { h } from "../core/dom.js";
import { navigate } from "../core/router.js";
import { permittedVhosts } from "../core/session.js";
import { cacheFields, DEDUPLICATION_TYPE, readDeduplication } from "./deduplication.js";
import { exchangeWarnings } from "./dependents.js";
import { amount } from "./queues.js";

/** @import { Exchange } from "../types.js" */

export const DELAYED_TYPE = "x-delayed-message";

/** @type {Record<string, string>} The types that a delayed exchange cannot route by. */
const STATEFUL_TYPES = {
  [DELAYED_TYPE]: "Holds each message for the milliseconds in its x-delay header, then routes it.",
  [DEDUPLICATION_TYPE]:
    "Routes the first message with a key to every binding. Needs a window or a cache size.",
};

/** @type {Record<string, string>} */
const TYPES = {
  direct: "Routes to the bindings whose key equals the routing key.",
  topic: "Routes by pattern: * matches one word of the routing key, and # any number.",
  fanout: "Routes every message to every binding.",
  headers: "Routes to the bindings whose arguments match the message's headers.",
  "x-consistent-hash": "Routes each routing key to one binding. Binding keys are weights.",
  "x-modulus-hash": "Routes each routing key to one binding, in equal shares.",
  "x-random": "Routes each message to one binding, at random.",
};

export function openNewExchange() {
  openDialog({
    title: "New exchange",
    body: (form) => [
      newNameField(),
      vhostField(permittedVhosts("configure")),
      typeFields(form),
      more(
        "Other options",
        textField(
          "Alternate exchange",
          "alternate",
          {},
          "Receives the messages that match no binding.",
        ),
        checkbox("Internal", "internal", false, "only other exchanges may send to it"),
        checkbox("Auto-delete", "auto_delete", false, "when its last binding is removed"),
      ),
    ],
    action: "Create exchange",
    submit: async ({ form }) => {
      const [vhost, exchange, alternate] = [
        read(form, "vhost"),
        read(form, "name"),
        read(form, "alternate"),
      ];
      const path = api("exchanges", vhost, exchange);
      await refuseExisting(path, "An exchange with this name already exists.");
      await send("PUT", path, {
        type: read(form, "type"),
        durable: true,
        internal: form.has("internal"),
        auto_delete: form.has("auto_delete"),
        arguments: {
          ...readDeduplication(form, "x-"),
          ...(alternate && { "alternate-exchange": alternate }),
          ...(form.has("delayed_type") && { "x-delayed-type": read(form, "delayed_type") }),
        },
      });
      navigate(["exchanges", vhost, exchange]);
      return ["Exchange ", name(exchange), " is ready."];
    },
  });
}

/** @param {FormData} form */
function typeFields(form) {
  const [names, type] = [Object.keys(TYPES), read(form, "type")];
  const isDelayed = type === DELAYED_TYPE;
  const routing = TYPES[read(form, "delayed_type") || "direct"];
  return [
    selectField(
      "Type",
      "type",
      [...names, ...Object.keys(STATEFUL_TYPES)],
      null,
      TYPES[type] ?? STATEFUL_TYPES[type],
    ),
    type === DEDUPLICATION_TYPE && cacheFields(true),
    isDelayed && selectField("Type when due", "delayed_type", names, null, routing),
  ];
}

/**
 * @param {Exchange} exchange
 * @param {number} bindings
 */
export function confirmDeleteExchange(exchange, bindings) {
  openDialog({
    title: ["Delete exchange ", name(exchange.name), "?"],
    body: () =>
      h(
        "p",
        null,
        "This deletes the exchange in virtual host ",
        name(exchange.vhost),
        " and its ",
        amount(bindings, "binding"),
        ". Publishing to it will fail. Queues keep their messages.",
        exchange.type === DELAYED_TYPE &&
          exchange.messages_delayed !== 0 && [
            " It holds ",
            amount(exchange.messages_delayed, "scheduled message"),
            ". Each is dropped when it is due, unless the exchange exists again by then.",
          ],
      ),
    warnings: () => exchangeWarnings(exchange),
    action: "Delete exchange",
    danger: true,
    submit: async () => {
      await send("DELETE", api("exchanges", exchange.vhost, exchange.name));
      navigate(["exchanges"]);
      return ["Deleted exchange ", name(exchange.name), "."];
    },
  });
}
