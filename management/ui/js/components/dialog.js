// Modal dialogs with a form, and the short messages that confirm an action. A dialog is outside the
// page, so refreshes never touch it.

import { h, render } from "../core/dom.js";
import { sentence } from "../core/format.js";
import { emit } from "../core/signals.js";
import { notice } from "./blocks.js";
import { prose } from "./text.js";

/**
 * @import { Child } from "../core/dom.js"
 * @typedef {{ form: FormData, redraw: () => void, closed: AbortSignal }} Submission
 *
 * @typedef {object} DialogOptions
 * @property {Child} title
 * @property {(form: FormData) => Child} body Drawn again after every input.
 * @property {string} action The label of the submit button.
 * @property {(submission: Submission) => Promise<Child | false>} submit Returns a confirmation, or
 *   `false` to stay open. What it throws is shown in the dialog.
 * @property {() => Promise<Child[]>} [warnings] Looks up what else the action affects. The action
 *   waits until the user has seen the result.
 * @property {boolean} [danger] Focus starts on Cancel, so that Enter destroys nothing.
 * @property {boolean} [required] The dialog cannot be cancelled.
 */

const TOAST_MS = 6000;
const WARNINGS_TIMEOUT_MS = 10_000;
let opened = 0;

/** @param {DialogOptions} options */
export function openDialog(options) {
  new Dialog(options).show();
}

/**
 * Asks on top of a form whether to save it despite `warnings`. Resolves to the answer.
 * @param {Child} title
 * @param {string[]} warnings
 * @param {string} action
 * @returns {Promise<boolean>}
 */
export function confirmWarnings(title, warnings, action) {
  const body = () => warnings.map((text) => notice("warning", h("p", null, prose(sentence(text)))));
  return new Dialog({ title, body, action, danger: true, submit: async () => null }).show();
}

/** @param {Child} content */
export function toast(content) {
  const element = document.createElement("div");
  render(element, notice("good", h("p", null, content)));
  document.getElementById("toasts")?.append(element);
  setTimeout(() => element.remove(), TOAST_MS);
}

/** @param {unknown} error */
export function errorNotice(error) {
  const text = sentence(error instanceof Error ? error.message : String(error));
  return h("div", { role: "alert" }, notice("critical", h("p", null, prose(text))));
}

class Dialog {
  #options;
  #element = document.createElement("dialog");
  #closed = new AbortController();
  #titleId = `dialog-${opened++}`;
  #busy = false;
  /** @type {unknown} */
  #error = null;
  /** @type {Child[]} */
  #warnings = [];
  /** @type {Promise<void> | null} */
  #lookup = null;

  /** @param {DialogOptions} options */
  constructor(options) {
    this.#options = options;
  }

  /**
   * Resolves when the dialog closes, to whether it was submitted.
   * @returns {Promise<boolean>}
   */
  show() {
    const element = this.#element;
    element.setAttribute("aria-labelledby", this.#titleId);
    element.addEventListener("close", () => this.#onClose());
    if (!this.#options.required) {
      addEventListener("hashchange", () => element.close(), { signal: this.#closed.signal });
    }
    document.body.append(element);
    // The second pass sees the fields' initial values.
    this.#draw();
    this.#draw();
    element.showModal();
    if (this.#options.warnings) this.#lookup = this.#loadWarnings(this.#options.warnings);
    return new Promise((resolve) => {
      this.#closed.signal.addEventListener("abort", () => resolve(element.returnValue === "done"));
    });
  }

  /** @param {() => Promise<Child[]>} load */
  async #loadWarnings(load) {
    /** @type {Promise<never>} */
    const timeout = new Promise((_, reject) => {
      setTimeout(() => reject(new Error("The broker did not answer.")), WARNINGS_TIMEOUT_MS);
    });
    this.#warnings = await Promise.race([load(), timeout]).catch((/** @type {Error} */ error) => [
      `It is unknown what else this affects: ${error.message}`,
    ]);
    this.#lookup = null;
    this.#draw();
  }

  /** Waits for the warnings. False if the user has yet to see them, or has closed the dialog. */
  async #mayProceed() {
    if (!this.#lookup) return true;
    await this.#lookup;
    return this.#warnings.length === 0 && !this.#closed.signal.aborted;
  }

  #onClose() {
    if (this.#options.required && this.#element.returnValue !== "done") {
      this.#element.showModal();
      return;
    }
    this.#closed.abort();
    this.#element.remove();
  }

  #form() {
    return new FormData(this.#element.querySelector("form") ?? undefined);
  }

  #draw() {
    const { title, body, action, danger, required } = this.#options;
    const cancel = { type: "button", autofocus: danger, onclick: () => this.#element.close() };
    const submit = {
      type: "submit",
      class: danger && "danger",
      "aria-disabled": this.#busy && "true",
    };
    const warnings = this.#warnings.map((text) => notice("warning", h("p", null, text)));
    const handlers = {
      oninput: () => this.#draw(),
      onsubmit: (/** @type {Event} */ event) => this.#submit(event),
    };
    render(
      this.#element,
      h(
        "form",
        handlers,
        h("h2.dialog-title", { id: this.#titleId }, title),
        h("div.dialog-body.stack", null, body(this.#form()), warnings),
        h(
          "div.dialog-foot.stack",
          null,
          this.#error !== null && errorNotice(this.#error),
          h(
            "div.dialog-buttons.row",
            null,
            !required && h("button.button", cancel, this.#busy ? "Close" : "Cancel"),
            h("button.button.primary", submit, this.#busy ? "Working…" : action),
          ),
        ),
      ),
    );
  }

  /** @param {Event} event */
  async #submit(event) {
    event.preventDefault();
    if (this.#busy) return;
    [this.#busy, this.#error] = [true, null];
    const redraw = () => this.#draw();
    redraw();
    try {
      const submission = { form: this.#form(), redraw, closed: this.#closed.signal };
      const done = (await this.#mayProceed()) && (await this.#options.submit(submission));
      if (done !== false) this.#element.close("done");
      if (done) toast(done);
    } catch (error) {
      this.#error = error;
      // The user has closed the dialog, but must still learn that the action failed.
      if (this.#closed.signal.aborted) showFailure(this.#options.title, error);
    }
    this.#busy = false;
    redraw();
    emit("reload");
  }
}

/**
 * @param {Child} title
 * @param {unknown} error
 */
export function showFailure(title, error) {
  openDialog({ title, body: () => errorNotice(error), action: "OK", submit: async () => null });
}
