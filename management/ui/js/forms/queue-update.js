// The dialog that changes a queue's options in place.

import { acceptsDeadLetterTarget } from "../components/dead-letters.js";
import { confirmWarnings, openDialog } from "../components/dialog.js";
import { read } from "../components/fields.js";
import { name } from "../components/text.js";
import { ApiError, api, attempt, get, send } from "../core/api.js";
import { h } from "../core/dom.js";
import { cacheFields } from "./deduplication.js";
import { OPTIONS, optionFields, readOptions } from "./queues.js";

/** @import { Arguments, Queue } from "../types.js" */

const WINDOW_KEYS = ["cache-ttl", "cache-size"];

/** @param {Queue} queue */
export function canUpdate(queue) {
  return queue.type !== "stream" && !queue.exclusive;
}

/** @param {Queue} queue */
export async function openUpdate(queue) {
  const path = api("bellwether", "queues", queue.vhost, queue.name, "options");
  /** @type {{ options: Arguments } | ApiError} */
  const loaded = await attempt(get(path));
  const current = loaded instanceof ApiError ? {} : loaded.options;
  openDialog({
    title: ["Edit queue ", name(queue.name)],
    body: () =>
      loaded instanceof ApiError
        ? h("p", null, `The queue's options could not be read: ${loaded.message}`)
        : updateFields(queue, current),
    action: "Save queue",
    submit: async ({ form }) => {
      if (loaded instanceof ApiError) throw loaded;
      const options = changedOptions(form, current);
      if (Object.keys(options).length === 0) return "Nothing was changed.";
      const reroutes = Object.keys(options).some((key) => key.startsWith("dead-letter"));
      if (reroutes && !(await acceptsDeadLetterTarget(queue.vhost, readOptions(form, ""))))
        return false;
      /** @type {{ warnings: string[], destructive: boolean }} */
      const preview = await send("POST", path, { options, dry_run: true });
      const warnings = preview.warnings.map((text) => text.replace(/\.?$/, "."));
      const question = ["Save queue ", name(queue.name), "?"];
      if (warnings.length > 0 && !(await confirmWarnings(question, warnings, "Save anyway")))
        return false;
      await send("POST", path, { options, force: preview.destructive });
      return ["Saved queue ", name(queue.name), "."];
    },
  });
}

/**
 * @param {Queue} queue
 * @param {Arguments} current
 */
function updateFields(queue, current) {
  return [
    optionFields(current),
    queue.arguments["x-message-deduplication"] === true && cacheFields(false, current),
    h(
      "p.hint",
      null,
      "A lower length limit applies at once, and can drop messages that are already queued. Those messages keep their TTL. Applications can still declare the queue with its original or previous options.",
    ),
  ];
}

/**
 * Only what the user has edited, so that somebody else's update of another option stays.
 * @param {FormData} form
 * @param {Arguments} current
 */
function changedOptions(form, current) {
  /** @type {Record<string, unknown>} */
  const entered = readOptions(form, "", current);
  // The default exchange without a routing key looks like an empty field.
  if (current["dead-letter-exchange"] === "" && !("dead-letter-routing-key" in current))
    entered["dead-letter-exchange"] ??= "";
  const windowKeys = WINDOW_KEYS.filter((key) => form.has(key));
  for (const key of windowKeys) if (read(form, key) !== "") entered[key] = Number(read(form, key));
  /** @type {Record<string, unknown>} */
  const changed = {};
  for (const key of [...OPTIONS.map(([one]) => one), ...windowKeys]) {
    const isKeptEmpty = current[key] === "" && key === "dead-letter-routing-key";
    if (entered[key] === undefined && isKeptEmpty) continue;
    if (entered[key] !== current[key]) changed[key] = entered[key] ?? null;
  }
  // Without a first delay, the other retry options go too.
  if (changed["delayed-retry-min"] === null) changed.retries = null;
  return changed;
}
