// Dialogs that declare and delete an exchange.

import { openDialog } from "../components/dialog.js";
import { checkbox, more, read, selectField, textField, vhostField } from "../components/fields.js";
import { name } from "../components/text.js";
import { api, send } from "../core/api.js";
import { h } from "../core/dom.js";
import { navigate } from "../core/router.js";
import { permittedVhosts } from "../core/session.js";
import { amount } from "./queues.js";

/** @import { Exchange } from "../types.js" */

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
      textField("Name", "name", { required: true }),
      vhostField(permittedVhosts("configure")),
      selectField("Type", "type", Object.keys(TYPES), null, TYPES[read(form, "type")]),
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
      await send("PUT", api("exchanges", vhost, exchange), {
        type: read(form, "type"),
        durable: true,
        internal: form.has("internal"),
        auto_delete: form.has("auto_delete"),
        arguments: alternate ? { "alternate-exchange": alternate } : {},
      });
      navigate(["exchanges", vhost, exchange]);
      return ["Exchange ", name(exchange), " is ready."];
    },
  });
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
      ),
    action: "Delete exchange",
    danger: true,
    submit: async () => {
      await send("DELETE", api("exchanges", exchange.vhost, exchange.name));
      navigate(["exchanges"]);
      return ["Deleted exchange ", name(exchange.name), "."];
    },
  });
}
