// Writes numbers, sizes, durations and times for people. What is unknown is a dash, never 0.

import { preference } from './preferences.js';

/** @typedef {number | bigint | null | undefined} Amount */

const UNKNOWN = '–';
const LOCAL_ZONE = new Intl.DateTimeFormat().resolvedOptions().timeZone;
const GROUPED = new Intl.NumberFormat('en', { maximumFractionDigits: 0 });
/** @type {[string, number][]} */
const TIME_UNITS = [['d', 86_400], ['h', 3600], ['min', 60], ['s', 1]];

/** 1,204,311. Not for offsets, which people paste. @param {Amount} amount */
export function count(amount) {
  return isKnown(amount) ? GROUPED.format(amount) : UNKNOWN;
}

/** 212 k @param {Amount} amount */
export function compact(amount) {
  return scaled(amount, ['', 'k', 'M', 'G', 'T', 'P', 'E']);
}

/** 412 GB @param {Amount} amount */
export function bytes(amount) {
  return scaled(isKnown(amount) ? Math.round(Number(amount)) : amount, ['B', 'kB', 'MB', 'GB', 'TB', 'PB', 'EB']);
}

/** 184 MB/s @param {Amount} bytesPerSecond */
export function rate(bytesPerSecond) {
  return isKnown(bytesPerSecond) ? `${bytes(bytesPerSecond)}/s` : UNKNOWN;
}

/** 41 % @param {number | null | undefined} fraction */
export function percent(fraction) {
  return isKnown(fraction) ? `${Math.round(fraction * 100)} %` : UNKNOWN;
}

/** 3 topics @param {Amount} amount @param {string} one */
export function plural(amount, one, many = `${one}s`) {
  return `${count(amount)} ${Number(amount) === 1 ? one : many}`;
}

/** 3 groups, for a list of the API. An incomplete one may have more. @param {{ total: number, missing: string[] }} list @param {string} one */
export function listed({ total, missing }, one) {
  if (missing.length === 0) return plural(total, one);
  return total > 0 && `At least ${plural(total, one)}`;
}

/** 6.2 ms, 48 s, 4 min 10 s, 7 d @param {Amount} milliseconds @returns {string} */
export function duration(milliseconds) {
  if (!isKnown(milliseconds)) return UNKNOWN;
  const amount = Number(milliseconds);
  if (amount < 0) return `-${duration(-amount)}`;
  if (amount === 0) return '0 s';
  if (amount < 999.5) return `${rounded(amount)} ms`;
  if (amount < 9950) return `${rounded(amount / 1000)} s`;
  let rest = Math.round(amount / 1000);
  const largest = TIME_UNITS.findIndex(([, seconds]) => rest >= seconds);
  return TIME_UNITS.slice(largest, largest + 2).flatMap(([unit, seconds]) => {
    const whole = Math.floor(rest / seconds);
    rest %= seconds;
    return whole ? [`${count(whole)} ${unit}`] : [];
  }).join(' ');
}

/** 35 s ago @param {Amount} moment Milliseconds since 1970. */
export function ago(moment, now = Date.now()) {
  if (!isKnown(moment)) return UNKNOWN;
  const seconds = Math.floor((now - Number(moment)) / 1000);
  return seconds < 1 ? 'just now' : `${duration(seconds * 1000)} ago`;
}

/** 2026-12-28 14:29:56.854 UTC @param {Amount} moment Milliseconds since 1970. */
export function time(moment) {
  const parts = dateAndClock(moment);
  return parts ? `${parts.join(' ')} ${zone(Number(moment))}` : outOfRange(moment);
}

/** 2026-12-28 @param {Amount} moment */
export function day(moment) {
  return dateAndClock(moment)?.[0] ?? outOfRange(moment);
}

/** 14:29:56, for places that name the zone once. @param {Amount} moment @param {'minutes' | 'seconds' | 'millis'} [precision] */
export function clock(moment, precision = 'seconds') {
  return dateAndClock(moment)?.[1]?.slice(0, { minutes: 5, seconds: 8, millis: 12 }[precision]) ?? outOfRange(moment);
}

/**
 * Names the zone in which times are shown: UTC, or for one moment its offset, such as UTC+05:30. A label of several times
 * gets a name such as Europe/Berlin, because the offset changes with daylight saving.
 * @param {number} [moment]
 */
export function zone(moment) {
  if (moment === undefined) return preference('zone') === 'local' ? LOCAL_ZONE : 'UTC';
  const minutes = zoneOffset(moment) / 60_000;
  if (!minutes) return 'UTC';
  return `UTC${minutes < 0 ? '-' : '+'}${new Date(Math.abs(minutes) * 60_000).toISOString().slice(11, 16)}`;
}

/** Returns the milliseconds by which the shown times are ahead of UTC. @param {number} moment */
export function zoneOffset(moment) {
  return preference('zone') === 'local' ? -new Date(moment).getTimezoneOffset() * 60_000 : 0;
}

/** @param {Amount} moment */
function dateAndClock(moment) {
  const shifted = new Date(isKnown(moment) ? Number(moment) + zoneOffset(Number(moment)) : NaN);
  return Number.isNaN(shifted.getTime()) ? undefined : shifted.toISOString().slice(0, -1).split('T');
}

/** A producer may write any 64-bit number as a timestamp. @param {Amount} moment */
function outOfRange(moment) {
  return isKnown(moment) ? `${moment} ms` : UNKNOWN;
}

/** @param {Amount} amount @returns {amount is number | bigint} */
function isKnown(amount) {
  return typeof amount === 'bigint' || Number.isFinite(amount);
}

/** @param {Amount} amount @param {string[]} units Each is 1000 times the one before. */
function scaled(amount, units) {
  if (!isKnown(amount)) return UNKNOWN;
  let [value, step] = [Number(amount), 0];
  for (; Math.abs(value) >= 999.5 && step < units.length - 1; step += 1) value /= 1000;
  return `${rounded(value)} ${units[step]}`.trim();
}

/** Rounds to a whole number from 100 on, and to at least two digits below. @param {number} value */
function rounded(value) {
  const size = Math.abs(value);
  return Number(size >= 100 ? value.toFixed(0) : size >= 1 ? value.toFixed(1) : value.toPrecision(2));
}
