// Finds out, for the dialog that writes a record, which partition the record goes to, and whether that moves its key.

import { api } from '../../kit/api.js';
import { h } from '../../kit/dom.js';
import { warning } from '../../kit/layout.js';
import { Polled } from '../../kit/poll.js';
import { finding, isMisplaced, sample } from '../topics/placement.js';
import { base64Of, bytesOf } from './bytes.js';

/** @import { Content } from './bytes.js' */

/**
 * @typedef {object} Wanted
 * @property {string} topic
 * @property {Content} key
 * @property {number | null} partition Null if the key is to choose it.
 * @property {number} [keyAt] The partition in which the original has this key, in this topic.
 */

const TYPING_PAUSE_MS = 300;
/** A longer key does not fit into every proxy's URL. */
const KEY_CHARS_MAX = 4096;

export class Destination {
  #signal;
  /** @type {Map<string, {id: string, end: AbortController, polled: Polled<unknown>}>} The latest question of each kind. */
  #asked = new Map();

  /** @param {AbortSignal} signal Ends the requests. */
  constructor(signal) {
    this.#signal = signal;
  }

  /** @param {Wanted} wanted */
  view({ topic, key, partition, keyAt }) {
    if (keyAt !== undefined && partition === keyAt) return h('p.dim', `The record stays in partition ${keyAt}, as the original.`);
    if (key === null) return false;
    if (keyAt !== undefined) {
      return warning(`This moves the key to another partition. Its earlier records are in partition ${keyAt}: `,
        'readers get them in no order with this one, and a tombstone does not delete them.');
    }
    const encoded = base64Of(bytesOf(key));
    const placed = encoded.length > KEY_CHARS_MAX ? undefined : this.#ask('key', [topic, encoded], (signal) => (
      api.get('/topics/{topic}/placement', { path: { topic }, query: { key_base64: encoded }, signal })
    )).data;
    const { data: sampled, error } = this.#ask('sample', [topic], (signal) => sample(topic, signal));
    const chosen = placed && `The topic’s partitioner, ${placed.partitioner}, puts this key into partition ${placed.partition}.`;
    if (sampled && isMisplaced(sampled)) {
      return warning(h('b', 'This key’s earlier records may be in another partition. '), finding(sampled), ' ', chosen);
    }
    if (placed && partition !== null && partition !== placed.partition) return warning(chosen, ' You have chosen another partition.');
    return chosen && h('p.dim', chosen, error && ' It is not known whether the topic’s records follow it.');
  }

  /**
   * Returns the state of a request, which starts after a pause in typing.
   * @template T
   * @param {string} kind @param {string[]} about @param {(signal: AbortSignal) => Promise<T>} load
   */
  #ask(kind, about, load) {
    const id = JSON.stringify(about);
    if (this.#asked.get(kind)?.id !== id) {
      const isFirst = !this.#asked.has(kind);
      this.#asked.get(kind)?.end.abort();
      const end = new AbortController();
      const polled = new Polled(async (signal) => {
        if (!isFirst) await new Promise((resolve) => setTimeout(resolve, TYPING_PAUSE_MS));
        return load(signal);
      }, AbortSignal.any([end.signal, this.#signal]), 0);
      this.#asked.set(kind, { id, end, polled });
    }
    return /** @type {Polled<T>} */ (this.#asked.get(kind)?.polled);
  }
}
