// Dialogs that declare and delete a partitioned stream.

import { openDialog } from "../components/dialog.js";
import { fields, newNameField, read, textField, vhostField } from "../components/fields.js";
import { name } from "../components/text.js";
import { api, send } from "../core/api.js";
import { h } from "../core/dom.js";
import { navigate } from "../core/router.js";
import { permittedVhosts } from "../core/session.js";
import { amount } from "./queues.js";

/** @import { PartitionedDetail } from "../types.js" */

export function openNewPartitioned() {
  const limit = { type: "number", min: 1, placeholder: "No limit" };
  openDialog({
    title: "New partitioned stream",
    body: () => [
      newNameField(),
      vhostField(permittedVhosts("configure")),
      textField(
        "Partitions",
        "partitions",
        { type: "number", min: 1, max: 256, required: true, current: 3 },
        "Messages with the same key go to the same partition, and stay in order.",
      ),
      fields(
        textField("Maximum age (seconds)", "max_age_seconds", limit),
        textField("Maximum bytes per partition", "max_bytes", limit),
      ),
    ],
    action: "Create stream",
    submit: async ({ form }) => {
      const vhost = read(form, "vhost");
      const stream = read(form, "name");
      const set = ["partitions", "max_age_seconds", "max_bytes"].filter((key) => read(form, key));
      const body = Object.fromEntries(set.map((key) => [key, Number(read(form, key))]));
      await send("PUT", api("bellwether", "partitioned-streams", vhost, stream), body);
      navigate(["queues", vhost, stream, "partitions"]);
      return ["Stream ", name(stream), " is ready."];
    },
  });
}

/** @param {PartitionedDetail} stream */
export function confirmDeletePartitioned(stream) {
  const messages = stream.partitions.some(({ error }) => error) ? null : stream.messages;
  openDialog({
    title: ["Delete partitioned stream ", name(stream.name), "?"],
    body: () =>
      h(
        "p",
        null,
        "This permanently deletes its exchange and ",
        amount(stream.partitions.length, "partition"),
        " with ",
        amount(messages, "message"),
        " and every group's position.",
      ),
    action: "Delete stream",
    danger: true,
    submit: async () => {
      await send("DELETE", api("bellwether", "partitioned-streams", stream.vhost, stream.name));
      navigate(["queues"]);
      return ["Deleted stream ", name(stream.name), "."];
    },
  });
}
