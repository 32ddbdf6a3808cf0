// Dialogs that add and remove a binding.

import { openDialog } from "../components/dialog.js";
import {
  fields,
  more,
  pairsField,
  read,
  readPairs,
  selectField,
  textField,
} from "../components/fields.js";
import { code, name, pairs, withOuterSpaces } from "../components/text.js";
import { api, send } from "../core/api.js";
import { h } from "../core/dom.js";
import { nameField } from "./suggestions.js";

/** @import { Binding } from "../types.js" */

/**
 * @param {string} vhost
 * @param {{ source?: string, queue?: string }} given The end that is already chosen.
 */
export function openBind(vhost, { source, queue }) {
  const toExchange = (/** @type {FormData} */ form) => read(form, "type") === "e";
  openDialog({
    title: source
      ? ["Add a binding from ", name(source)]
      : ["Add a binding to ", name(queue ?? "")],
    body: (form) => [
      source
        ? fields(
            selectField("To", "type", [
              ["q", "Queue"],
              ["e", "Exchange"],
            ]),
            nameField("Name", "destination", toExchange(form) ? "exchanges" : "queues", vhost),
          )
        : nameField("From exchange", "source", "exchanges", vhost),
      textField(
        "Routing key",
        "routing_key",
        {},
        "In a topic exchange, * matches one word and # any number.",
      ),
      more(
        "Arguments, which a headers exchange matches",
        pairsField("Arguments", "arguments", "x-match = all\nregion = eu"),
      ),
    ],
    action: "Bind",
    submit: async ({ form }) => {
      const [from, to] = [source ?? read(form, "source"), queue ?? read(form, "destination")];
      const binding = {
        routing_key: read(form, "routing_key"),
        arguments: readPairs(read(form, "arguments")),
      };
      await send(
        "POST",
        api("bindings", vhost, "e", from, toExchange(form) ? "e" : "q", to),
        binding,
      );
      return ["Bound ", name(to), " to ", name(from), "."];
    },
  });
}

/** @param {Binding} binding */
export function confirmUnbind({
  vhost,
  source,
  destination,
  destination_type,
  routing_key,
  properties_key,
  arguments: values,
}) {
  openDialog({
    title: "Remove this binding?",
    body: () =>
      h(
        "p",
        null,
        h("strong", null, name(destination)),
        " will no longer receive the messages of ",
        h("strong", null, name(source)),
        " that match it",
        routing_key && [" (", code(withOuterSpaces(routing_key)), ")"],
        Object.keys(values).length > 0 && [" with ", pairs(values)],
        ".",
      ),
    action: "Unbind",
    danger: true,
    submit: async () => {
      await send(
        "DELETE",
        api(
          "bindings",
          vhost,
          "e",
          source,
          destination_type.charAt(0),
          destination,
          properties_key,
        ),
      );
      return "Removed the binding.";
    },
  });
}
