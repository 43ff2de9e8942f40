// Divides a span of time into the timeline's bins, whose edges are round times.

/**
 * @typedef {object} Bins
 * @property {number} first Start of the first bin, in milliseconds since 1970.
 * @property {number} step Length of each bin, in milliseconds.
 * @property {number} length Number of bins.
 */

const SECOND = 1000;
const MINUTE = 60 * SECOND;
const HOUR = 60 * MINUTE;
export const DAY = 24 * HOUR;
const STEPS = [
  ...[1, 2, 5, 10, 20, 50, 100, 200, 500],
  ...[1, 2, 5, 10, 15, 30].map((seconds) => seconds * SECOND),
  ...[1, 2, 5, 10, 15, 30].map((minutes) => minutes * MINUTE),
  ...[1, 2, 3, 6, 12].map((hours) => hours * HOUR),
];
/** A record can have any timestamp. Later ones than this are not drawn, because RFC 3339 ends with the year 9999. */
const TIME_MAX = Date.UTC(3000, 0);
/** A short span is widened to this many bins, so that a single record is not one wide bar. */
const BINS_MIN = 20;

/**
 * Returns at most `lengthMax` bins that cover the times from `from` up to, but without, `until`.
 * @param {number} from
 * @param {number} until
 * @param {number} lengthMax At least 2.
 * @returns {Bins}
 */
export function binsOf(from, until, lengthMax) {
  const start = Math.min(Math.max(from, 0), TIME_MAX);
  const end = Math.min(Math.max(until, start + 1), TIME_MAX + 1);
  for (let at = 0; ; at += 1) {
    const step = STEPS[at] ?? DAY * 2 ** (at - STEPS.length);
    const first = Math.floor(start / step) * step;
    const length = Math.ceil((end - first) / step);
    if (length <= lengthMax) return { first, step, length: Math.max(length, Math.min(BINS_MIN, lengthMax)) };
  }
}

/**
 * Returns the start of the bin `index`, which is also the end of the bin before it.
 * @param {Bins} bins
 * @param {number} index
 */
export function edgeOf(bins, index) {
  return bins.first + index * bins.step;
}

/**
 * Returns the bin of a time. Times outside belong to the nearest bin.
 * @param {Bins} bins
 * @param {number} time
 */
export function binAt(bins, time) {
  return Math.min(Math.max(Math.floor((time - bins.first) / bins.step), 0), bins.length - 1);
}

/**
 * Returns the number of records in each bin, from the sums of the partitions' offsets at all edges.
 * @param {number[]} sums
 */
export function countsOf(sums) {
  return sums.slice(1).map((sum, at) => Math.max(0, sum - (sums[at] ?? sum)));
}
