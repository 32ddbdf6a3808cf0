// Form fields, and reading their values.

import { h } from "../core/dom.js";
import { scope } from "../core/router.js";

/** @import { Attributes, Child } from "../core/dom.js" */

/**
 * @param {string} label
 * @param {Child} control
 * @param {Child} [hint]
 */
export function field(label, control, hint) {
  return h(
    "label.field",
    { key: label },
    h("span.field-label", null, label),
    control,
    hint && h("span.hint", null, hint),
  );
}

/**
 * @param {string} label
 * @param {string} name
 * @param {Attributes} [attributes] `current` is the initial value.
 * @param {Child} [hint]
 */
export function textField(label, name, attributes, hint) {
  const plain = { autocomplete: "off", autocapitalize: "off", spellcheck: "false" };
  return field(
    label,
    h(attributes?.rows ? "textarea" : "input", { name, ...plain, ...attributes }),
    hint,
  );
}

/**
 * @param {string} label
 * @param {string} name
 * @param {(string | [value: string, label: string])[]} choices
 * @param {string | null} [current]
 * @param {Child} [hint]
 */
export function selectField(label, name, choices, current, hint) {
  const options = choices.map((choice) => {
    const [value, text] = typeof choice === "string" ? [choice, choice] : choice;
    return h("option", { value, selected: value === current }, text);
  });
  return field(label, h("select", { name }, options), hint);
}

/**
 * @param {string} label
 * @param {string} name
 * @param {boolean} [checked]
 * @param {string} [hint]
 */
export function checkbox(label, name, checked, hint) {
  return h(
    "label.check",
    { key: name },
    h("input", { type: "checkbox", name, checked }),
    h("span", null, label, hint && h("span.hint", null, ` – ${hint}`)),
  );
}

/** The name of a new object. A space at either end would make it look like another one. */
export function newNameField() {
  const title = "A name cannot begin or end with a space.";
  return textField("Name", "name", { required: true, pattern: "\\S(.*\\S)?", title });
}

/** @param {string[]} vhosts */
export function vhostField(vhosts) {
  const choices = vhostChoices(vhosts);
  if (choices.length === 1) return h("input", { type: "hidden", name: "vhost", value: choices[0] });
  return selectField("Virtual host", "vhost", choices, scope());
}

/**
 * Adds the switcher's virtual host, so that a form never falls back to another one. `vhosts` may be
 * out of date, and the broker refuses what the user may not do there.
 * @param {string[]} vhosts
 */
export function vhostChoices(vhosts) {
  const selected = scope();
  return selected === null || vhosts.includes(selected) ? vhosts : [...vhosts, selected];
}

/** @param {Child[]} content Fields that share a row where there is room. */
export function fields(...content) {
  return h("div.fields", null, content);
}

/**
 * @param {string} summary
 * @param {Child[]} content Fields that most users do not need.
 */
export function more(summary, ...content) {
  return h("details.more", null, h("summary", null, summary), h("div.stack", null, content));
}

/**
 * A field for headers or arguments, which `readPairs` reads.
 * @param {string} label
 * @param {string} name
 * @param {string} placeholder
 * @param {Record<string, unknown>} [values]
 */
export function pairsField(label, name, placeholder, values = {}) {
  const lines = Object.entries(values).map(([key, value]) => `${key} = ${JSON.stringify(value)}`);
  const hint = "One name = value per line. Put a number in quotes to make it text.";
  return textField(label, name, { rows: 2, placeholder, current: lines.join("\n") }, hint);
}

/**
 * @param {FormData} form
 * @param {string} name
 */
export function read(form, name) {
  return String(form.get(name) ?? "");
}

/**
 * @param {string} text
 * @returns {Record<string, unknown>}
 */
export function readPairs(text) {
  const lines = text.split(/\r?\n/).filter((line) => line.trim() !== "");
  return Object.fromEntries(
    lines.map((line) => {
      const at = line.indexOf("=");
      const name = line.slice(0, Math.max(at, 0)).trim();
      if (name === "") throw new Error(`"${line}" is not of the form name = value.`);
      return [name, typed(line.slice(at + 1).trim())];
    }),
  );
}

/**
 * Reads a value as JSON, or else as text.
 * @param {string} text
 * @returns {unknown}
 */
function typed(text) {
  if (/^-?\d+$/.test(text) && !Number.isSafeInteger(Number(text))) {
    throw new Error(`${text} is too large to send exactly as a number. Put it in quotes.`);
  }
  try {
    return JSON.parse(text);
  } catch {
    return text;
  }
}
