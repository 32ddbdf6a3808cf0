// Keeps the page that the URL names on the screen and up to date.

import { button, empty, notice } from "./components/blocks.js";
import { prose } from "./components/text.js";
import { ApiError } from "./core/api.js";
import { h, render, visible } from "./core/dom.js";
import { clock, sentence } from "./core/format.js";
import { loadingView } from "./core/page.js";
import { Poller } from "./core/poller.js";
import { href, route, scope } from "./core/router.js";
import { refreshSession, visibleVhosts } from "./core/session.js";
import { on } from "./core/signals.js";
import { askToLogInAgain } from "./login.js";
import { pageAt } from "./sections.js";
import { focusMain, scrollToStart, shell } from "./shell.js";

/**
 * @import { Child } from "./core/dom.js"
 * @import { Page } from "./core/page.js"
 */

/** How often tags, permissions and the list of virtual hosts are read again. */
const SESSION_REFRESH_MS = 60_000;

/** A refresh that takes longer marks the data on the screen as stale. */
const STALE_AFTER_MS = 3000;

export class App {
  #root;
  #poller = new Poller((signal) => this.#load(signal));
  /** Identifies the page. Other changes to the URL keep the page and its state. */
  #key = "";
  /** @type {Page | null} */
  #page = null;
  /** @type {{ view: () => Child, at: number } | null} */
  #loaded = null;
  /** @type {ApiError | null} */
  #error = null;
  #sessionReadAt = Date.now();
  #isExpired = false;
  /** The URL has changed, and the data on the screen is still that of the previous one. */
  #isBehind = false;

  /** @param {Element} root */
  constructor(root) {
    this.#root = root;
  }

  start() {
    addEventListener("hashchange", () => this.#follow());
    on("redraw", () => this.#draw());
    on("expired", () => this.#logInAgain());
    on("reload", () => {
      this.#sessionReadAt = 0;
      this.#poll();
    });
    this.#follow();
  }

  #follow() {
    const { path } = route();
    const key = JSON.stringify([path, scope()]);
    const isNew = key !== this.#key;
    if (isNew) {
      const found = pageAt(path);
      // A link may name a virtual host that was created after the session was read.
      const vhost = scope();
      if (vhost !== null && !visibleVhosts().includes(vhost)) this.#sessionReadAt = 0;
      this.#key = key;
      this.#loaded = null;
      this.#page = typeof found === "number" ? null : found;
      this.#error = typeof found === "number" ? new ApiError(found, "") : null;
      document.title = `${visible(this.#page?.title ?? "Not available")} · Bellwether`;
    }
    this.#isBehind = this.#page !== null;
    this.#draw();
    if (isNew) scrollToStart();
    // The link that was followed has gone with its page.
    if (isNew && document.activeElement === document.body) focusMain();
    this.#poll();
  }

  #poll() {
    if (!this.#isExpired) this.#poller.restart();
  }

  /** @param {AbortSignal} signal */
  async #load(signal) {
    const page = this.#page;
    if (!page) return;
    const overdue = setTimeout(() => {
      if (signal.aborted || !this.#loaded) return;
      this.#error ??= new ApiError(504, "The broker has not answered yet");
      this.#draw();
    }, STALE_AFTER_MS);
    try {
      if (Date.now() - this.#sessionReadAt > SESSION_REFRESH_MS) {
        await refreshSession();
        this.#sessionReadAt = Date.now();
      }
      const view = await page.load(signal);
      if (signal.aborted) return;
      [this.#loaded, this.#error] = [{ view, at: Date.now() }, null];
    } catch (error) {
      if (signal.aborted) return;
      if (!(error instanceof ApiError)) reportError(error);
      this.#error = error instanceof ApiError ? error : new ApiError(500, String(error));
      // The object was deleted, or the permission was withdrawn.
      if ([403, 404].includes(this.#error.status)) this.#loaded = null;
    } finally {
      clearTimeout(overdue);
    }
    this.#isBehind = false;
    this.#draw();
  }

  async #logInAgain() {
    if (this.#isExpired) return;
    this.#isExpired = true;
    this.#poller.stop();
    await askToLogInAgain();
    this.#isExpired = false;
  }

  #draw() {
    const [loaded, error] = [this.#loaded, this.#error];
    const retry = button("Retry now", () => this.#poll(), "small");
    const content = () => {
      try {
        return loaded?.view() ?? (error ? errorView(error, retry) : loadingView());
      } catch (bug) {
        reportError(bug);
        return errorView(new ApiError(500, String(bug)), retry);
      }
    };
    const state = { class: loaded && error && "stale", "aria-busy": this.#isBehind && "true" };
    const page = h("div.page", { key: this.#key, ...state }, content());
    render(this.#root, shell(page, loaded && error && staleNotice(error, loaded.at, retry)));
  }
}

/**
 * @param {ApiError} error
 * @param {Child} retry
 */
function errorView({ status, message }, retry) {
  const home = h("a.button", { href: href([""], { vhost: null }) }, "Go to the overview");
  const reason = prose(sentence(message));
  if (status === 404)
    return empty("search", "Not found", "It does not exist, or it has been deleted.", home);
  if (status === 403) return empty("user", "You may not see this page", reason, home);
  return empty(
    "warning",
    status === 0 ? "Connection lost" : "This page could not be loaded",
    reason,
    retry,
  );
}

/**
 * @param {ApiError} error
 * @param {number} loadedAt
 * @param {Child} retry
 */
function staleNotice(error, loadedAt, retry) {
  const what =
    error.status === 0 ? "Connection lost." : `${sentence(error.message).replace(/\.$/, "")}.`;
  const text = h("span", null, h("strong", null, what), ` Showing data from ${clock(loadedAt)}.`);
  return h("div.offline", { role: "alert" }, notice("warning", h("div.row", null, text, retry)));
}
