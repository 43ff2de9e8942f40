// Judges where a group's lag is heading, from its recent history.

/**
 * @typedef {[time: number, value: number | null][]} Points
 * @typedef {{ lag: Points, lagSeconds: Points, read: Points }} Course A group's history, oldest first.
 * @typedef {{ members: number, lag: number | null, lag_seconds: number | null }} Standing
 *
 * @typedef {object} Outlook
 * @property {'unknown' | 'steady' | 'idle' | 'stopped' | 'stuck' | 'behind' | 'catching'} kind `idle` and `stopped`
 *   have no members, but `stopped` read or kept up during the history. `stuck` has members that commit nothing.
 * @property {number} [read] Records read per second.
 * @property {number} [written] Records written per second.
 * @property {number} [since] Time at which the trouble began, if the history reaches back that far.
 * @property {number} [left] Milliseconds until the group has caught up.
 */

/** A smaller lag is normal: clients commit every few seconds, and brokers measure every ten. */
export const NORMAL_SECONDS = 30;
/** The trend comes from this many of the latest points. */
const TREND_POINTS = 6;
/** Fewer points show no trend. */
const LEAST_POINTS = 3;
/** Rates of reading and writing count as equal if they differ by less than this share. */
const TOLERANCE = 0.05;
/** A group falls behind if its lag grows by more seconds per second than this. Less can be the noise of its commits. */
const AGEING_MAX = 0.15;

/**
 * @param {Points} points
 * @returns {[number, number][]}
 */
const known = (points) => points.flatMap(([time, value]) => (value === null ? [] : [[time, value]]));

/** @param {number[]} values */
function median(values) {
  const sorted = values.toSorted((a, b) => a - b);
  return ((sorted[(sorted.length - 1) >> 1] ?? 0) + (sorted[sorted.length >> 1] ?? 0)) / 2;
}

/**
 * Returns the growth per second. It is the median over all pairs of points, so that one outlier does not count.
 * @param {[number, number][]} points
 */
function slope(points) {
  return median(points.flatMap(([t1, v1], i) => points.slice(i + 1).map(([t2, v2]) => ((v2 - v1) * 1000) / (t2 - t1))));
}

/**
 * Returns the last time at which the lag was near its lowest, unless it was rising from the first point on.
 * @param {Points} lagSeconds
 */
function riseBegan(lagSeconds) {
  const points = known(lagSeconds);
  const lowest = Math.min(...points.map(([, value]) => value));
  const near = lowest + ((points.at(-1)?.[1] ?? 0) - lowest) / 20;
  return lowest < NORMAL_SECONDS ? points.findLast(([, value]) => value <= near)?.[0] : undefined;
}

/**
 * @param {Standing} group
 * @param {Course} [course] Missing while the history loads, or if the brokers keep none.
 * @returns {Outlook}
 */
export function outlook(group, course = { lag: [], lagSeconds: [], read: [] }) {
  const lags = known(course.lag.slice(-TREND_POINTS));
  const reads = known(course.read.slice(-TREND_POINTS)).map(([, value]) => value);
  const hasTrend = lags.length >= LEAST_POINTS;
  const isStill = reads.slice(-LEAST_POINTS).every((value) => value === 0);
  const isLate = (group.lag_seconds ?? 0) >= NORMAL_SECONDS;
  const since = known(course.read).findLast(([, value]) => value > 0)?.[0];

  // A script that reads over HTTP commits without being a member.
  if (group.members === 0 && (isStill || !hasTrend)) {
    // A group that read only briefly has no rate in its history, but its lag began there.
    const stopped = since ?? riseBegan(course.lagSeconds);
    return isLate && stopped !== undefined ? { kind: 'stopped', since: stopped } : { kind: 'idle' };
  }
  if (group.lag === null || group.lag_seconds === null) return { kind: 'unknown' };
  if (!hasTrend) return { kind: isLate ? 'unknown' : 'steady' };

  const growth = slope(lags);
  // The mean, because a slow reader commits in bursts.
  const read = isStill ? 0 : reads.reduce((sum, value) => sum + value) / reads.length;
  const rates = { read, written: Math.max(0, read + growth) };
  if (!isLate) return { kind: 'steady', ...rates };
  if (isStill) return { kind: 'stuck', ...rates, since };
  if (-growth > read * TOLERANCE) return { kind: 'catching', ...rates, left: (group.lag / -growth) * 1000 };
  // One stuck partition of many hardly shows in the records, but its first unread record ages with the clock.
  const ageing = slope(known(course.lagSeconds.slice(-TREND_POINTS)));
  if (growth > read * TOLERANCE || ageing > AGEING_MAX) {
    return { kind: 'behind', ...rates, since: riseBegan(course.lagSeconds) };
  }
  return { kind: 'steady', ...rates };
}

/**
 * Adds up the partitions that a group reads. The lag is unknown if that of one partition is.
 * @param {{ members: unknown[], offsets: (Omit<Standing, 'members'> & { subscribed: boolean })[] }} group
 * @returns {Standing}
 */
export function standing({ members, offsets }) {
  const read = offsets.filter(({ subscribed }) => subscribed);
  const isKnown = read.every(({ lag }) => lag !== null);
  return {
    members: members.length,
    lag: isKnown ? read.reduce((sum, { lag }) => sum + Number(lag), 0) : null,
    lag_seconds: isKnown ? read.reduce((most, { lag_seconds: seconds }) => Math.max(most, Number(seconds)), 0) : null,
  };
}

/**
 * Returns whether somebody should look at the group.
 * @param {Outlook} outlook
 */
export const isTrouble = ({ kind }) => kind === 'behind' || kind === 'stuck' || kind === 'stopped';

/**
 * Returns the few partitions that are far behind while most others keep up, the worst first.
 * @template {{ lag_seconds: number | null }} T
 * @param {T[]} partitions
 */
export function stragglers(partitions) {
  const measured = partitions.filter((partition) => partition.lag_seconds !== null);
  const seconds = (/** @type {T} */ partition) => partition.lag_seconds ?? 0;
  const late = measured.filter((partition) => seconds(partition) >= NORMAL_SECONDS);
  return late.length * 2 <= measured.length ? late.toSorted((a, b) => seconds(b) - seconds(a)) : [];
}
