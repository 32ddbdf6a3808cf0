// Lets any module ask for a redraw or for fresh data without importing the application.

const target = new EventTarget();

/** @typedef {"redraw" | "reload" | "expired"} Signal */

/**
 * @param {Signal} signal
 * @param {() => void} listener
 */
export function on(signal, listener) {
  target.addEventListener(signal, listener);
}

/** @param {Signal} signal */
export function emit(signal) {
  target.dispatchEvent(new Event(signal));
}

let changes = 0;
on("reload", () => {
  changes += 1;
});

/** A number that differs after each action of the user. */
export function changeCount() {
  return changes;
}
