// Logging in: the first screen, and the dialog for a session that has ended.

import { errorNotice, openDialog } from "./components/dialog.js";
import { read, textField } from "./components/fields.js";
import { logo } from "./components/icons.js";
import { h, render } from "./core/dom.js";
import { startSession, userName } from "./core/session.js";
import { hasSignIn, startSignIn } from "./core/sign-in.js";

const OR_PASSWORD = "Or log in with a password.";

/**
 * Shows the login screen until the user has logged in.
 * @param {Element} root
 * @param {unknown} firstError
 * @returns {Promise<void>}
 */
export function showLogin(root, firstError) {
  document.title = "Log in · Bellwether";
  return new Promise((resolve) => {
    const onsubmit = (/** @type {Event & { target: HTMLFormElement }} */ event) => {
      event.preventDefault();
      draw(null, true);
      submit(new FormData(event.target)).then(resolve, (error) => draw(error, false));
    };
    /** @type {(error: unknown, busy: boolean) => void} */
    const draw = (error, busy) =>
      render(
        root,
        h(
          "main.login",
          null,
          h(
            "form.card.login-card.stack",
            { onsubmit },
            h("h1.brand", null, logo(), "Bellwether"),
            signInButton((failure) => draw(failure, false)),
            h("p.muted", null, hasSignIn() ? OR_PASSWORD : "Log in with a user of this cluster."),
            credentials(""),
            error !== null && errorNotice(error),
            h("button.button.primary", { type: "submit" }, busy ? "Logging in…" : "Log in"),
          ),
        ),
      );
    draw(firstError, false);
    root.querySelector("input")?.focus();
  });
}

/**
 * Asks for the password on top of the page, so that open forms keep their input.
 * @returns {Promise<void>}
 */
export function askToLogInAgain() {
  return new Promise((resolve) =>
    openDialog({
      title: "Your session has ended",
      body: () => [
        h("p.muted", null, "Log in again to continue where you were."),
        // The login screen can show why a sign-in fails.
        signInButton(() => location.reload()),
        credentials(userName() ?? ""),
      ],
      action: "Log in",
      required: true,
      submit: ({ form }) =>
        submit(form)
          .then(resolve)
          .then(() => null),
    }),
  );
}

/** @param {(error: unknown) => void} onFailure */
function signInButton(onFailure) {
  const onclick = () => startSignIn().catch(onFailure);
  return hasSignIn() && h("button.button", { type: "button", onclick }, "Use single sign-on");
}

/** @param {string} user */
function credentials(user) {
  return [
    textField("User", "username", { required: true, autocomplete: "username", current: user }),
    textField("Password", "password", {
      required: true,
      type: "password",
      autocomplete: "current-password",
      autofocus: user !== "",
    }),
  ];
}

/** @param {FormData} form */
function submit(form) {
  return startSession({ username: read(form, "username"), password: read(form, "password") });
}
