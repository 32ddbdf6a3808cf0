// The table of a queue's or an exchange's bindings.

import { confirmUnbind } from "../forms/bindings.js";
import { button } from "./blocks.js";
import { actionColumn, table } from "./table.js";
import {
  badge,
  chips,
  code,
  exchangeLink,
  muted,
  pairs,
  queueLink,
  withOuterSpaces,
} from "./text.js";

/** @import { Binding } from "../types.js" */

/**
 * @param {Binding[]} bindings
 * @param {"source" | "destination"} end The end that differs between the rows.
 * @param {boolean} mayUnbind
 */
export function bindingTable(bindings, end, mayUnbind) {
  return table(
    bindings,
    (one) => [one.source, one.destination_type, one.destination, one.properties_key],
    [
      end === "source"
        ? { title: "From exchange", cell: (one) => exchangeLink(one.vhost, one.source) }
        : { title: "To", cell: destination },
      {
        title: "Routing key",
        cell: (one) => (one.routing_key ? code(withOuterSpaces(one.routing_key)) : muted("empty")),
      },
      {
        title: "Arguments",
        cell: (one) => pairs(one.arguments),
        hidden: !bindings.some(hasArguments),
      },
      actionColumn(
        (one) =>
          mayUnbind &&
          one.source !== "" &&
          button("Unbind", () => confirmUnbind(one), "small danger"),
      ),
    ],
  );
}

/** @param {Binding} binding */
export function hasArguments(binding) {
  return Object.keys(binding.arguments).length > 0;
}

/** @param {Binding} binding */
function destination({ vhost, destination, destination_type }) {
  if (destination_type === "queue") return queueLink(vhost, destination);
  return chips(exchangeLink(vhost, destination), badge("exchange"));
}
