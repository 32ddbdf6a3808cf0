// Formats figures. One that the cluster does not know is shown as a dash, never as zero.

/** @typedef {number | null | undefined} Figure */

export const UNKNOWN = "–";

const whole = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const tenths = new Intl.NumberFormat("en", { maximumFractionDigits: 1 });
const short = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });

/** @param {Figure} value */
export function count(value) {
  return typeof value === "number" ? whole.format(value) : UNKNOWN;
}

/** @param {number} value */
export function compact(value) {
  return short.format(value);
}

/** @param {Figure} value */
export function rate(value) {
  if (typeof value !== "number") return UNKNOWN;
  return `${(Math.abs(value) < 100 ? tenths : whole).format(value)}/s`;
}

/**
 * @param {number} value
 * @param {string} noun It must have a regular plural.
 */
export function counted(value, noun) {
  return `${count(value)} ${value === 1 ? noun : `${noun.replace(/([^aeiou])y$/, "$1ie")}s`}`;
}

/** @param {Figure} value */
export function bytes(value) {
  if (typeof value !== "number") return UNKNOWN;
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  const power = Math.min(units.length - 1, Math.floor(Math.log2(Math.max(value, 1)) / 10));
  return `${tenths.format(value / 1024 ** power)} ${units[power]}`;
}

/** @param {Figure} ms */
export function duration(ms) {
  if (typeof ms !== "number") return UNKNOWN;
  if (ms < 1000) return `${whole.format(ms)} ms`;
  if (ms < 60_000) return `${(ms < 10_000 ? tenths : whole).format(ms / 1000)} s`;
  if (ms < 3_600_000) return `${Math.floor(ms / 60_000)} min`;
  if (ms < 172_800_000) return `${Math.floor(ms / 3_600_000)} h`;
  return `${Math.floor(ms / 86_400_000)} d`;
}

/** @param {Figure} unixMs */
export function age(unixMs) {
  if (typeof unixMs !== "number") return UNKNOWN;
  return duration(Math.max(1, Math.round((Date.now() - unixMs) / 1000)) * 1000);
}

/**
 * The time that is left, such as "in 5 min".
 * @param {number} unixMs
 */
export function until(unixMs) {
  const seconds = Math.ceil((unixMs - Date.now()) / 1000);
  return seconds > 0 ? `in ${duration(seconds * 1000)}` : "now";
}

/** @param {number} unixMs */
export function clock(unixMs) {
  return new Date(unixMs).toLocaleTimeString("en-GB");
}

/** @param {number} unixMs */
export function weekdayClock(unixMs) {
  const date = new Date(unixMs);
  return date.toLocaleString("en-GB", { weekday: "short", hour: "2-digit", minute: "2-digit" });
}

/** @param {Figure} unixMs */
export function dateTime(unixMs) {
  if (typeof unixMs !== "number") return UNKNOWN;
  return new Date(unixMs).toLocaleString("en-GB", { dateStyle: "medium", timeStyle: "medium" });
}

/** @param {unknown} value */
export function plain(value) {
  return typeof value === "string" && value !== "" ? value : JSON.stringify(value);
}

/**
 * A value as a form reads it. Text is quoted if it could pass for a number or for other text.
 * @param {unknown} value
 */
export function literal(value) {
  const isBare = typeof value === "string" && value === value.trim() && !isJson(value);
  return isBare ? plain(value) : JSON.stringify(value);
}

/** @param {string} text */
export function isJson(text) {
  try {
    JSON.parse(text);
    return true;
  } catch {
    return false;
  }
}

/** @param {string} text */
export function sentence(text) {
  return text.charAt(0).toUpperCase() + text.slice(1);
}

/**
 * Indents JSON. It works on the text, because parsing would round large integers and reorder keys.
 * @param {string} text
 * @returns {string | null} `null` unless the text is a JSON object or array.
 */
export function indentJson(text) {
  try {
    if (typeof JSON.parse(text) !== "object") return null;
  } catch {
    return null;
  }
  let depth = 0;
  const newline = () => `\n${"  ".repeat(Math.min(depth, 32))}`;
  return text.replace(/"(?:[^"\\]|\\.)*"|\{\s*\}|\[\s*\]|[{}[\],:]|\s+/g, (token) => {
    if (token === "{" || token === "[") depth += 1;
    if (token === "}" || token === "]") depth -= 1;
    if (token === "{" || token === "[" || token === ",") return token + newline();
    if (token === "}" || token === "]") return newline() + token;
    return token === ":" ? ": " : token.trim();
  });
}

/**
 * Lays out bytes in rows of 16, with offsets and the printable characters.
 * @param {string} hex
 */
export function hexDump(hex) {
  const rows = (hex.match(/.{1,32}/g) ?? []).map((row, index) => {
    const pairs = row.match(/../g) ?? [];
    const codes = pairs.map((pair) => Number.parseInt(pair, 16));
    const letters = codes.map((code) =>
      code > 31 && code < 127 ? String.fromCharCode(code) : ".",
    );
    const offset = (index * 16).toString(16).padStart(6, "0");
    return `${offset}  ${pairs.join(" ").padEnd(47)}  ${letters.join("")}`;
  });
  return rows.join("\n");
}
