// What a page gets from the frame: its address, polling, keys, and a signal that ends all of them.

import { href, parseAddress } from './address.js';
import { redraw } from './dom.js';
import { Polled } from './poll.js';

/** @import { Changes } from './address.js' */

export class Page {
  /** @type {string[]} */
  #address;
  #query;
  /** @type {(() => void)[]} */
  #queryListeners = [];
  /** @type {Map<string, ((event: KeyboardEvent) => unknown)[]>} */
  #keys = new Map();

  /** @param {string} fragment @param {AbortSignal} signal */
  constructor(fragment, signal) {
    const { path, query } = parseAddress(fragment);
    this.#address = path;
    this.#query = query;
    /** The segments of the address after the page's own name. */
    this.path = path.slice(1);
    /** Aborted when the user leaves the page. */
    this.signal = signal;
  }

  /** Returns a value of the query. @param {string} name */
  get(name, fallback = '') {
    return this.#query.get(name) ?? fallback;
  }

  /** Returns the link to this view with a changed query. @param {Changes} changes */
  href(changes) {
    return href(this.#address, { ...Object.fromEntries(this.#query), ...changes });
  }

  /** Changes the query. With `push`, the browser's Back undoes the change. @param {Changes} changes */
  set(changes, { push = false } = {}) {
    // After Back or a link, the address changes before `hashchange` ends this page. It must not be overwritten.
    if (this.signal.aborted || !this.follow(location.hash)) return;
    const link = this.href(changes);
    history[push ? 'pushState' : 'replaceState'](null, '', link);
    this.follow(link);
  }

  /** Takes over the query of `fragment`. Returns false if the fragment has another path. @param {string} fragment */
  follow(fragment) {
    const { path, query } = parseAddress(fragment);
    if (href(path) !== href(this.#address)) return false;
    if (String(query) !== String(this.#query)) {
      this.#query = query;
      for (const listener of this.#queryListeners) listener();
      redraw();
    }
    return true;
  }

  /** Calls `listener` after each change of the query. @param {() => void} listener */
  onQuery(listener) {
    this.#queryListeners.push(listener);
  }

  /**
   * Loads data now, every `every` milliseconds (0: never again), and whenever the result of `key` changes with the query.
   * @template T
   * @param {(signal: AbortSignal) => Promise<T>} load
   * @param {{ every?: number, key?: () => string }} [options]
   */
  poll(load, { every, key = () => String(this.#query) } = {}) {
    const polled = new Polled(load, this.signal, every);
    let loadedKey = key();
    this.onQuery(() => {
      if (loadedKey === key()) return;
      loadedKey = key();
      polled.refresh();
    });
    return polled;
  }

  /**
   * Calls `run` now and whenever the tab becomes visible. Its signal is aborted when the tab is hidden or the page left.
   * @param {(signal: AbortSignal) => unknown} run
   */
  whileVisible(run) {
    let visible = new AbortController();
    const restart = () => {
      visible.abort();
      visible = new AbortController();
      if (!document.hidden) run(AbortSignal.any([visible.signal, this.signal]));
    };
    document.addEventListener('visibilitychange', restart, { signal: this.signal });
    restart();
  }

  /** Handles a key. A handler that returns false passes it on. @param {string} key @param {(event: KeyboardEvent) => unknown} handler */
  onKey(key, handler) {
    this.#keys.set(key, [...(this.#keys.get(key) ?? []), handler]);
  }

  /** Gives a key to the page's handlers. Returns whether one took it. @param {KeyboardEvent} event */
  press(event) {
    const taken = this.#keys.get(event.key)?.some((handler) => handler(event) !== false) ?? false;
    if (taken) redraw();
    return taken;
  }
}
