// Repeats a load, one at a time, and only while the tab is visible.

const INTERVAL_MS = 3000;
/** A slow broker is polled less often: the pause is at least this multiple of the last load. */
const PAUSE_FACTOR = 4;
const PAUSE_MAX_MS = 15_000;

export class Poller {
  #load;
  #timer = 0;
  /** @type {AbortController | null} */
  #running = null;
  #stopped = true;

  /** @param {(signal: AbortSignal) => Promise<void>} load Handles its own errors. */
  constructor(load) {
    this.#load = load;
    const resume = () => {
      if (!this.#stopped && !this.#running && !document.hidden) this.restart();
    };
    document.addEventListener("visibilitychange", resume);
    addEventListener("online", resume);
  }

  /** Abandons the load in progress and starts a new one. */
  async restart() {
    this.stop();
    this.#stopped = false;
    const running = new AbortController();
    this.#running = running;
    const began = performance.now();
    await this.#load(running.signal);
    if (running.signal.aborted) return;
    this.#running = null;
    const pause = Math.min(PAUSE_MAX_MS, (performance.now() - began) * PAUSE_FACTOR);
    this.#timer = setTimeout(() => document.hidden || this.restart(), Math.max(INTERVAL_MS, pause));
  }

  stop() {
    this.#stopped = true;
    clearTimeout(this.#timer);
    this.#running?.abort();
    this.#running = null;
  }
}
