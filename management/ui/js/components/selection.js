// Checkboxes that select rows of a list, for an action on several of them.

import { h } from "../core/dom.js";
import { emit } from "../core/signals.js";

/** @template T */
export class RowSelection {
  #identify;
  /** @type {Map<string, T>} */
  #chosen = new Map();

  /** @param {(row: T) => unknown[]} identify Values that tell a row from the others. */
  constructor(identify) {
    this.#identify = (/** @type {T} */ row) => JSON.stringify(identify(row));
  }

  /**
   * The selected rows. Others are deselected, so that no action reaches a row that is not shown.
   * @param {T[]} shown
   */
  narrowTo(shown) {
    const rows = shown.filter((row) => this.#has(row));
    this.#chosen = new Map(rows.map((row) => [this.#identify(row), row]));
    return rows;
  }

  /**
   * The selected rows of all pages, each as it was last shown.
   * @param {T[]} shown
   */
  including(shown) {
    for (const row of shown) if (this.#has(row)) this.#chosen.set(this.#identify(row), row);
    return [...this.#chosen.values()];
  }

  clear() {
    this.#chosen.clear();
    emit("redraw");
  }

  /**
   * A checkbox that selects or deselects all of `rows`.
   * @param {T[]} rows
   * @param {string} label
   */
  box(rows, label) {
    const current = rows.every((row) => this.#has(row));
    const onchange = () => {
      for (const row of rows) {
        if (current) this.#chosen.delete(this.#identify(row));
        else this.#chosen.set(this.#identify(row), row);
      }
      emit("redraw");
    };
    return h("input", { type: "checkbox", "aria-label": label, current, onchange });
  }

  /** @param {T} row */
  #has(row) {
    return this.#chosen.has(this.#identify(row));
  }
}
