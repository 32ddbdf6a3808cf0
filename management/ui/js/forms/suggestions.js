// A field for the name of a queue or exchange, which suggests existing names while the user types.

import { textField } from "../components/fields.js";
import { api, get } from "../core/api.js";
import { h, render } from "../core/dom.js";

/** @import { Named, Paged } from "../types.js" */

const SUGGESTIONS_MAX = 10;
const TYPING_PAUSE_MS = 200;
let typing = 0;

/**
 * @param {string} label
 * @param {string} field
 * @param {"queues" | "exchanges"} kind
 * @param {string} vhost
 */
export function nameField(label, field, kind, vhost) {
  const suggest = (/** @type {Event & { target: HTMLInputElement }} */ { target }) => {
    clearTimeout(typing);
    typing = setTimeout(async () => {
      const query = { page: 1, page_size: SUGGESTIONS_MAX, name: target.value, columns: "name" };
      /** @type {Paged<Named> | null} */
      // The field works without suggestions, and submitting the form reports what is wrong.
      const found = await get(api(kind, vhost), null, query).catch(() => null);
      render(
        list(),
        found?.items.map(({ name }) => name && h("option", { value: name })),
      );
    }, TYPING_PAUSE_MS);
  };
  return textField(label, field, {
    required: true,
    list: "suggestions",
    oninput: suggest,
    onfocus: suggest,
  });
}

function list() {
  return /** @type {Element} */ (document.getElementById("suggestions"));
}
