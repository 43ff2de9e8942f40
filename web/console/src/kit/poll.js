// Loads data again and again, with one request at a time, and none while the tab is hidden.

import { asError } from './api.js';
import { redraw } from './dom.js';

/** @type {Set<{ refresh(): unknown }>} The polls that repeat and have not ended. */
const running = new Set();

/** Loads the data of all repeating polls at once, such as after a change. */
export function refreshAll() {
  for (const polled of running) polled.refresh();
}

/** @template T */
export class Polled {
  /** @type {T | undefined} The last data that were loaded. A failure leaves them. */
  data;
  /** @type {Error | undefined} The failure of the last attempt. */
  error;
  /** When the data were loaded, in milliseconds since 1970. */
  at = 0;
  loading = false;
  #load;
  #signal;
  #every;
  #attempt = new AbortController();
  /** @type {number | undefined} */
  #timer;

  /** @param {(signal: AbortSignal) => Promise<T>} load @param {AbortSignal} signal Ends the poll. */
  constructor(load, signal, every = 5000) {
    this.#load = load;
    this.#signal = signal;
    this.#every = every;
    signal.addEventListener('abort', () => {
      this.#attempt.abort();
      clearTimeout(this.#timer);
      running.delete(this);
    });
    if (every && !signal.aborted) {
      running.add(this);
      document.addEventListener('visibilitychange', () => document.hidden || this.refresh(), { signal });
    }
    this.refresh();
  }

  /** Loads now. An attempt in progress is cancelled, so that its older answer cannot arrive last. */
  async refresh() {
    if (this.#signal.aborted) return;
    this.#attempt.abort();
    clearTimeout(this.#timer);
    const { signal } = (this.#attempt = new AbortController());
    this.loading = true;
    try {
      const data = await this.#load(signal);
      if (signal.aborted) return;
      Object.assign(this, { data, error: undefined, at: Date.now() });
    } catch (error) {
      if (signal.aborted) return;
      this.error = asError(error);
    }
    this.loading = false;
    if (this.#every) this.#timer = setTimeout(() => document.hidden || this.refresh(), this.#every);
    redraw();
  }
}
