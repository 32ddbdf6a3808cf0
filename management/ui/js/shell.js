// The frame around every page: the menu, the virtual host switcher and the account.

import { errorNotice, openDialog } from "./components/dialog.js";
import { icon, logo } from "./components/icons.js";
import { name } from "./components/text.js";
import { h } from "./core/dom.js";
import { href, navigate, route, scope, setQuery } from "./core/router.js";
import { logOut, userName, visibleVhosts } from "./core/session.js";
import { emit } from "./core/signals.js";
import { isDark, toggleTheme } from "./core/theme.js";
import { sections } from "./sections.js";

/**
 * @import { IconName } from "./components/icons.js"
 * @import { Child } from "./core/dom.js"
 */

/** @param {Child[]} content */
export function shell(...content) {
  return h(
    "div.shell",
    null,
    h("button.button.skip", { type: "button", onclick: focusMain }, "Skip to content"),
    h(
      "aside.sidebar",
      null,
      h("a.brand", { href: href([""]) }, logo(), h("span", null, "Bellwether")),
      switcher(),
      menu(),
      account(),
    ),
    h("main", { tabindex: -1 }, content),
  );
}

export function focusMain() {
  document.querySelector("main")?.focus({ preventScroll: true });
}

/** Shows the top of a new page, and its entry in the menu, which scrolls on a phone. */
export function scrollToStart() {
  const entry = document.querySelector(".menu [aria-current]");
  const bar = entry?.parentElement;
  if (entry instanceof HTMLElement && bar) bar.scrollLeft = entry.offsetLeft - bar.clientWidth / 3;
  scrollTo(0, 0);
}

function menu() {
  const [current] = route().path;
  return h(
    "nav.menu",
    { "aria-label": "Main" },
    sections().map((section) =>
      h(
        "a",
        { href: href([section.path]), "aria-current": section.path === current && "page" },
        icon(section.icon),
        section.label,
      ),
    ),
  );
}

function switcher() {
  const onchange = (/** @type {Event & { target: HTMLSelectElement }} */ event) => {
    const [section = "", ...object] = route().path;
    const vhost = event.target.value || null;
    if (object.length > 0) navigate([section], { vhost });
    else setQuery({ vhost, page: null });
  };
  const selected = scope();
  const names = [...new Set([...visibleVhosts(), ...(selected ? [selected] : [])])];
  return h(
    "label.switcher",
    null,
    h("span", null, "Virtual host"),
    h(
      "select",
      { current: selected ?? "", onchange },
      h("option", { value: "" }, "All virtual hosts"),
      names.map((value) => h("option", { key: `host ${value}`, value }, value)),
    ),
  );
}

function account() {
  const switchTheme = () => {
    toggleTheme();
    emit("redraw");
  };
  return h(
    "div.account",
    null,
    h("span.account-name", null, name(userName() ?? "")),
    isDark()
      ? iconButton("sun", "Use the light theme", switchTheme)
      : iconButton("moon", "Use the dark theme", switchTheme),
    iconButton("logout", "Log out", () => logOut().catch(offerRetry)),
  );
}

/** @param {unknown} error */
function offerRetry(error) {
  const submit = () => logOut().then(() => null);
  openDialog({
    title: "Still logged in",
    body: () => errorNotice(error),
    action: "Log out",
    submit,
  });
}

/**
 * @param {IconName} symbol
 * @param {string} label
 * @param {() => unknown} onclick
 */
function iconButton(symbol, label, onclick) {
  return h(
    "button.button.quiet",
    { type: "button", "aria-label": label, title: label, onclick },
    icon(symbol),
  );
}
