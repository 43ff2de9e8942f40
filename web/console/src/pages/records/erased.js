// Notices an erasure in a topic whose records are shown, by the tombstones that it writes.

import { placeOf } from './listing.js';
import { readFirst } from './reader.js';

/** @import { Topic } from '../topics/heading.js' */

/** More new records are not searched: every open tab would read all that is written to a busy topic. */
const SEARCHED_MAX = 20_000;
/** Searches overlap by this time, since a tombstone's timestamp is older than the moment at which it can be read. */
const OVERLAP_MS = 15_000;

/**
 * Returns a function that takes each description of the topic, and searches the records that are new since the last one.
 * @param {AbortSignal} signal @param {() => void} erased
 */
export function erasureWatch(signal, erased) {
  /** @type {{ end: number, at: number } | undefined} The sum of the partitions' ends, and when it was described. */
  let last;
  let tombstone = '';
  return (/** @type {Topic} */ topic, /** @type {number} */ at) => {
    const before = last;
    last = { end: topic.partitions.reduce((sum, partition) => sum + partition.high_watermark, 0), at };
    if (!before || last.end <= before.end || last.end - before.end > SEARCHED_MAX || !topic.allowed.includes('read')) return;
    const from = `@-${Date.now() - before.at + OVERLAP_MS}ms`;
    const query = { from, until: 'end', order: 'newest', cut: 1, filter: 'header.flowstone-erased = true' };
    // The list reports why the topic cannot be read.
    readFirst(topic.name, query, signal).catch(() => undefined).then((newest) => {
      if (!newest || placeOf(newest) === tombstone) return;
      tombstone = placeOf(newest);
      erased();
    });
  };
}
