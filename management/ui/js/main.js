// The entry point: restores the session or asks for a login, then starts the application.

import { App } from "./app.js";
import { navigate } from "./core/router.js";
import { refreshSession } from "./core/session.js";
import { finishSignIn } from "./core/sign-in.js";
import { restoreTheme } from "./core/theme.js";
import { showLogin } from "./login.js";

/**
 * The `/` key focuses the page's search box, or else opens the list of queues.
 * @param {KeyboardEvent} event
 */
function searchShortcut(event) {
  const isTyping =
    event.target instanceof Element && event.target.closest("input, textarea, select, dialog");
  if (event.key !== "/" || event.ctrlKey || event.metaKey || isTyping) return;
  event.preventDefault();
  const box = document.querySelector("input[type=search]");
  if (box instanceof HTMLInputElement) box.focus();
  else navigate(["queues"]);
}

const root = document.getElementById("app") ?? document.body;
restoreTheme();
const resumed = await finishSignIn()
  .then((isSignedIn) => isSignedIn || refreshSession())
  .catch((/** @type {unknown} */ error) => error);
if (resumed !== true) await showLogin(root, resumed || null);
new App(root).start();
addEventListener("keydown", searchShortcut);
