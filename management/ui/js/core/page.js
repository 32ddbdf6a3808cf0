// The contract between a page and the application.

import { h } from "./dom.js";

/**
 * @import { Child } from "./dom.js"
 *
 * @typedef {object} Page
 * @property {string} title
 * @property {(signal: AbortSignal) => Promise<() => Child>} load Fetches the page's data, and
 *   returns the view of it. It is called every few seconds.
 */

/**
 * @template T
 * @param {string} title
 * @param {(signal: AbortSignal) => Promise<T>} load
 * @param {(data: T) => Child} view
 * @returns {Page}
 */
export function page(title, load, view) {
  return {
    title,
    load: async (signal) => {
      const data = await load(signal);
      return () => view(data);
    },
  };
}

export function loadingView() {
  return [h("span.for-readers", null, "Loading…"), [1, 2, 3].map(() => h("div.skeleton"))];
}
