// Requests to the HTTP API.

import { queryString } from "./router.js";
import { emit } from "./signals.js";

/** @import { Query } from "./router.js" */

const READ_TIMEOUT_MS = 20_000;
const NO_ANSWER = "The broker does not answer.";
export const SESSION = "api/session";

let csrfToken = "none";

export class ApiError extends Error {
  /**
   * @param {number} status 0 if the broker did not answer.
   * @param {string} message
   */
  constructor(status, message) {
    super(message);
    this.status = status;
  }
}

/** @param {string} token */
export function setCsrfToken(token) {
  csrfToken = token;
}

/**
 * The URL of a route. It is relative, so that a proxy may serve the UI under a prefix.
 * @param {(string | number | null)[]} segments Those that are `null` are left out.
 */
export function api(...segments) {
  const encoded = segments.flatMap((segment) => {
    if (segment === null) return [];
    // Browsers resolve `.` and `..` even if they are encoded. The server removes this suffix.
    return segment === "." || segment === ".." ? `${segment}%00` : encodeURIComponent(segment);
  });
  return `api/${encoded.join("/")}`;
}

/**
 * @template T
 * @param {string} path
 * @param {AbortSignal | null} [signal]
 * @param {Query} [query]
 * @returns {Promise<T>}
 */
export function get(path, signal, query = {}) {
  const limit = AbortSignal.timeout(READ_TIMEOUT_MS);
  const either = signal ? AbortSignal.any([signal, limit]) : limit;
  return request(path + queryString(query), { signal: either }, NO_ANSWER).then(parse);
}

/**
 * Reads a document without parsing it, which would round its large integers.
 * @param {string} path
 */
export function getText(path) {
  return request(path, {}, NO_ANSWER);
}

/**
 * @template T
 * @param {"POST" | "PUT" | "DELETE"} method
 * @param {string} path
 * @param {object} [body] A file is sent as it is, and anything else as JSON.
 * @returns {Promise<T>}
 */
export function send(method, path, body) {
  const content = body instanceof Blob ? body : JSON.stringify(body);
  const silence = "The broker did not answer, so it is unknown whether this took effect.";
  return request(path, { method, body: content }, path === SESSION ? NO_ANSWER : silence).then(
    parse,
  );
}

/**
 * Returns a refusal instead of throwing it, for a part without which a page is still useful.
 * @template T
 * @param {Promise<T>} loading
 * @returns {Promise<T | ApiError>}
 */
export async function attempt(loading) {
  try {
    return await loading;
  } catch (error) {
    if (error instanceof ApiError && error.status !== 0 && error.status !== 401) return error;
    throw error;
  }
}

/**
 * Throws `message` if the object exists. PUT also replaces, which a form for a new object must not.
 * @param {string} path
 * @param {string} message
 */
export async function refuseExisting(path, message) {
  const found = await attempt(get(path));
  if (!(found instanceof ApiError)) throw new Error(message);
  if (found.status !== 404) throw found;
}

/**
 * @param {string} url
 * @param {RequestInit} options
 * @param {string} silence The error if there is no answer.
 */
async function request(url, options, silence) {
  const headers = { "x-csrf-token": csrfToken, "content-type": "application/json" };
  const unanswered = () => Promise.reject(new ApiError(0, silence));
  const response = await fetch(url, { ...options, headers }).catch(unanswered);
  const text = await response.text().catch(unanswered);
  if (response.ok) return text;
  const isJson = response.headers.get("content-type")?.includes("json");
  // The broker's errors are JSON, so this one is from a proxy that cannot reach it.
  if (!isJson && response.status >= 500) return unanswered();
  if (response.status === 401 && url !== SESSION) emit("expired");
  const reason = isJson ? parse(text)?.reason : null;
  throw new ApiError(response.status, reason ?? `HTTP status ${response.status}`);
}

/** @param {string} text */
function parse(text) {
  return text === "" ? null : JSON.parse(text);
}
