// The user who is logged in, and what that user may do. The broker enforces every permission; the
// UI only avoids offering what would be refused.

import { ApiError, api, get, SESSION, send, setCsrfToken } from "./api.js";

/** @import { Access, Session } from "../types.js" */

/** @type {Session | null} */
let session = null;
/** @type {string[]} */
let vhosts = [];

export function userName() {
  return session?.name ?? null;
}

/** The name under which the user owns connections. For an outside user it includes the provider. */
export function principal() {
  return session?.principal ?? null;
}

/** Reads the session and the virtual hosts again. Returns whether there is a session. */
export async function refreshSession() {
  try {
    await adopt(await get(SESSION));
    return true;
  } catch (error) {
    if (error instanceof ApiError && error.status === 401) return false;
    throw error;
  }
}

/** @param {Record<string, string>} credentials A user and a password, or an authorization code. */
export async function startSession(credentials) {
  await adopt(await send("POST", SESSION, credentials));
}

export async function logOut() {
  await send("DELETE", SESSION).catch((/** @type {ApiError} */ error) => {
    // The session has already ended.
    if (error.status !== 401) throw error;
  });
  location.reload();
}

/** @param {Session} next */
async function adopt(next) {
  // Nothing that one user has loaded may stay on the screen for another.
  if (session && session.principal !== next.principal) location.reload();
  setCsrfToken(next.csrf_token);
  session = next;
  try {
    /** @type {{ name: string }[]} */
    const listed = await get(api("vhosts"), null, { columns: "name" });
    vhosts = listed.map(({ name }) => name);
  } catch (error) {
    if (!(error instanceof ApiError)) throw error;
    // The page reports what is wrong with the cluster. The user's own hosts are still known.
    vhosts = [...new Set([...vhosts, ...next.permissions.map(({ vhost }) => vhost)])];
  }
}

/** @param {"administrator" | "monitoring" | "policymaker"} tag */
export function has(tag) {
  return session?.tags.some((own) => own === tag || own === "administrator") ?? false;
}

/** The virtual hosts that the user may see. */
export function visibleVhosts() {
  return vhosts;
}

/**
 * The virtual hosts in which the user has permissions, or a permission of this kind.
 * @param {keyof Access} [kind]
 */
export function permittedVhosts(kind) {
  if (session?.unrestricted) return vhosts;
  const granted = session?.permissions.filter(
    (grant) => !kind || !["", "^$"].includes(grant[kind]),
  );
  return granted?.map(({ vhost }) => vhost) ?? [];
}

/**
 * Whether the user has this permission on any name, as an action needs for its other end.
 * @param {keyof Access} kind
 * @param {string} vhost
 */
export function mayAny(kind, vhost) {
  return session?.unrestricted === true || permittedVhosts(kind).includes(vhost);
}

/**
 * @param {string} vhost
 * @param {string} name
 * @param {AbortSignal | null} signal
 * @returns {Promise<Access>}
 */
export function loadAccess(vhost, name, signal) {
  return get(api("bellwether", "access", vhost, name), signal);
}
