// Leaves partitions that are down out of the list, so that the records of the others can be read.

import { h } from '../../kit/dom.js';
import { plural } from '../../kit/format.js';
import { warning } from '../../kit/layout.js';
import { partitionsOf } from './selection.js';

/** @import { Topic } from '../topics/heading.js' */
/** @import { Listing } from './listing.js' */
/** @import { Selection } from './selection.js' */

/** More partitions than this are only counted. */
const NAMED_MAX = 10;

export class Unavailable {
  /** @type {number[]} */
  #all = [];
  /** @type {Set<number>} */
  #skipped = new Set();

  /**
   * Takes the present state of the partitions, and returns whether the list must begin again. A list that has rows
   * keeps its partitions, so that an election does not disturb the user.
   * @param {Topic['partitions']} partitions @param {Listing} listing
   */
  update(partitions, listing) {
    const isWaiting = listing.rows.length === 0 && !listing.isComplete;
    const skipped = partitions.filter(({ partition, error }) => error !== null && (isWaiting || this.#skipped.has(partition)));
    const before = [...this.#skipped].join();
    this.#all = partitions.map(({ partition }) => partition);
    this.#skipped = new Set(skipped.map(({ partition }) => partition));
    return [...this.#skipped].join() !== before;
  }

  /** Returns what can be read of a selection. @param {Selection} wanted @returns {Selection} */
  narrow(wanted) {
    const { read, missing } = this.#split(wanted);
    return missing.length > 0 ? { ...wanted, partition: read.join() } : wanted;
  }

  /** @param {Selection} wanted */
  view(wanted) {
    const { missing } = this.#split(wanted);
    const named = missing.length > NAMED_MAX ? plural(missing.length, 'partition') : `partition${missing.length > 1 ? 's' : ''} ${missing.join(', ')}`;
    return missing.length > 0 && warning(h('b', `The records of ${named} are missing below. `),
      'The list, the search and the timeline cover only the other partitions, until all can be read again.');
  }

  /** If no wanted partition can be read, none is left out, and the list shows the error. @param {Selection} wanted */
  #split(wanted) {
    const chosen = wanted.partition ? partitionsOf(wanted) : this.#all;
    const read = chosen.filter((partition) => !this.#skipped.has(partition));
    return { read, missing: read.length > 0 ? chosen.filter((partition) => this.#skipped.has(partition)) : [] };
  }
}
