// Single sign-on: the authorization code flow with PKCE. The broker redeems the code and keeps the
// tokens, so no script ever sees one.

import { get, SESSION, send } from "./api.js";
import { startSession } from "./session.js";

const SIGN_IN = `${SESSION}/sign-in`;
const STORAGE_KEY = "bellwether-sign-in";

/** @typedef {{ url: string, state: string, verifier: string, issuer: string }} Started */

let isEnabled = false;

export function hasSignIn() {
  return isEnabled;
}

/** Leaves the page for the identity provider's. */
export async function startSignIn() {
  /** @type {Started} */
  const started = await send("POST", SIGN_IN, { redirect_uri: redirectUri() });
  sessionStorage.setItem(STORAGE_KEY, JSON.stringify({ ...started, hash: location.hash }));
  location.assign(started.url);
}

/** Starts a session if the user has just returned from the identity provider. Returns whether so. */
export async function finishSignIn() {
  /** @type {{ enabled: boolean }} */
  const { enabled } = await get(SIGN_IN);
  isEnabled = enabled;
  const answer = new URLSearchParams(location.search);
  if (!enabled || !(answer.has("code") || answer.has("error"))) return false;
  /** @type {Started & { hash: string } | null} */
  const started = JSON.parse(sessionStorage.getItem(STORAGE_KEY) ?? "null");
  sessionStorage.removeItem(STORAGE_KEY);
  history.replaceState(null, "", redirectUri() + (started?.hash ?? ""));
  // Otherwise a link could log the user in as somebody else.
  if (!started || answer.get("state") !== started.state) {
    throw new Error("This sign-in was not started in this tab. Sign in again.");
  }
  if (answer.has("iss") && answer.get("iss") !== started.issuer) {
    throw new Error("The answer came from another identity provider.");
  }
  const code = answer.get("code");
  if (code === null) {
    const reason = answer.get("error_description") ?? answer.get("error");
    throw new Error(`The identity provider refused the sign-in: ${reason}`);
  }
  await startSession({ code, verifier: started.verifier, redirect_uri: redirectUri() });
  return true;
}

/** The UI's own address, which must be registered with the identity provider. */
function redirectUri() {
  return new URL(".", location.href).href;
}
