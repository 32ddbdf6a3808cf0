// The dialog that changes a queue's options in place.

import { acceptsDeadLetterTarget } from "../components/dead-letters.js";
import { confirmWarnings, openDialog } from "../components/dialog.js";
import { fields, read, textField } from "../components/fields.js";
import { name } from "../components/text.js";
import { ApiError, api, attempt, get, send } from "../core/api.js";
import { h } from "../core/dom.js";
import { cacheFields } from "./deduplication.js";
import { OPTIONS, optionFields, readOptions } from "./queues.js";

/** @import { Arguments, Queue } from "../types.js" */

const UPDATABLE = OPTIONS.filter(([key]) => key !== "consumer-timeout");
const WINDOW_KEYS = ["cache-ttl", "cache-size"];

/**
 * Each field of the retry delays, with its label and its default.
 * @type {[string, string, string][]}
 */
const RETRY_FIELDS = [
  ["first_ms", "First retry delay (ms)", "No delay"],
  ["most_ms", "Longest retry delay (ms)", "600000"],
  ["factor_percent", "Backoff factor (%)", "200"],
  ["jitter_percent", "Jitter (%)", "10"],
];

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
  const retries = retriesOf(current);
  return [
    optionFields(current, UPDATABLE),
    fields(
      RETRY_FIELDS.map(([key, label, placeholder]) =>
        textField(label, key, {
          type: "number",
          min: 0,
          placeholder,
          current: String(retries[key] ?? ""),
        }),
      ),
    ),
    queue.arguments["x-message-deduplication"] === true && cacheFields(false, current),
    h(
      "p.hint",
      null,
      "A lower length limit applies at once, and can drop messages that are already queued. Those messages keep their TTL. Applications can still declare the queue with its original or previous options.",
    ),
  ];
}

/** @param {Arguments} current */
function retriesOf(current) {
  return /** @type {Record<string, number>} */ (current.retries ?? {});
}

/**
 * Only what the user has edited, so that somebody else's update of another option stays.
 * @param {FormData} form
 * @param {Arguments} current
 */
function changedOptions(form, current) {
  /** @type {Record<string, unknown>} */
  const entered = readOptions(form, "");
  // The default exchange without a routing key looks like an empty field.
  if (current["dead-letter-exchange"] === "" && !("dead-letter-routing-key" in current))
    entered["dead-letter-exchange"] ??= "";
  const windowKeys = WINDOW_KEYS.filter((key) => form.has(key));
  for (const key of windowKeys) if (read(form, key) !== "") entered[key] = Number(read(form, key));
  /** @type {Record<string, unknown>} */
  const changed = {};
  for (const key of [...UPDATABLE.map(([one]) => one), ...windowKeys]) {
    const isKeptEmpty = current[key] === "" && key === "dead-letter-routing-key";
    if (entered[key] === undefined && isKeptEmpty) continue;
    if (entered[key] !== current[key]) changed[key] = entered[key] ?? null;
  }
  const retries = retriesOf(current);
  const edited = RETRY_FIELDS.map(([key]) => key).filter(
    (key) => read(form, key) !== "" && Number(read(form, key)) !== retries[key],
  );
  // A default maximum would follow a shorter first delay, although the form shows the old one.
  const isShorter = Number(read(form, "first_ms")) < Number(retries.first_ms);
  if (isShorter && read(form, "most_ms") !== "") edited.push("most_ms");
  if (read(form, "first_ms") === "" && "retries" in current) changed.retries = null;
  else if (edited.length > 0)
    changed.retries = Object.fromEntries(edited.map((key) => [key, Number(read(form, key))]));
  return changed;
}
