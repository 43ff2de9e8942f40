// Loads the brokers' history for charts, over the range of time that the address asks for.

import { api } from './api.js';
import { select } from './controls.js';
import { zone } from './format.js';

/** @import { Schemas } from './api.js' */
/** @import { Page } from './page.js' */
/** @typedef {Schemas['History']} History */

const HOUR = { name: '1h', text: 'Last hour', length: 3_600_000 };
const DAY = { name: '24h', text: 'Last day', length: 86_400_000 };
const SHORT = [
  { name: '5m', text: 'Last 5 minutes', length: 300_000 },
  { name: '15m', text: 'Last 15 minutes', length: 900_000 },
];
const RANGES = [...SHORT, HOUR, DAY];

/**
 * Polls the history of the cluster, or of what `of` names.
 * @param {Page} page @param {{ brokers?: boolean, topic?: string[], group?: string[], queue?: string[] }} [of]
 */
export function pollHistory(page, of = {}) {
  const span = () => (page.get('range') === DAY.name ? 'day' : 'hour');
  return page.poll((signal) => api.get('/history', { query: { ...of, span: span() }, signal }), { key: span });
}

/** @param {Page} page @param {History | undefined} history */
export function rangePicker(page, history) {
  const choices = RANGES.map(({ name, text }) => [name, `${text}, ${zone()}`]);
  return select('Range of the charts', choices, rangeOf(page, history).name, (range) => page.set({ range }));
}

/** Returns the time axis that a page's charts share, with the starts of brokers. @param {Page} page @param {History} history */
export function axis(page, history) {
  const to = lastTime(history);
  const marks = history.starts.map(({ broker, at }) => ({ time: at, text: `Broker ${broker} started` }));
  return { from: to - rangeOf(page, history).length, to, marks };
}

/**
 * Returns one series of one item. Each value is multiplied by `factor`.
 * @param {History | undefined} history @param {string} item @param {string} series
 * @returns {[time: number, value: number | null][]}
 */
export function points(history, item, series, factor = 1) {
  if (!history) return [];
  const values = history.items.find(({ name }) => name === item)?.series[series] ?? [];
  return values.map((value, index) => [history.first_ms + index * history.step_ms, value === null ? null : Number(value) * factor]);
}

/** Returns the present value. The last point may still be empty, but an older one does not count. @param {ReturnType<typeof points>} series */
export function latest(series) {
  return series.at(-1)?.[1] ?? series.at(-2)?.[1] ?? null;
}

/** Returns the present value of a sum over brokers. If one is missing, 0 proves nothing. @param {History} history @param {ReturnType<typeof points>} series */
export function latestSum(history, series) {
  return history.missing.length > 0 ? latest(series) || null : latest(series);
}

/** @param {History} history */
function lastTime({ first_ms, step_ms, points: length }) {
  return first_ms + (length - 1) * step_ms;
}

/**
 * Returns the chosen range. Without a choice, a young history gets a range that it fills, so that a new cluster shows
 * more than a sliver.
 * @param {Page} page @param {History | undefined} history
 */
function rangeOf(page, history) {
  const chosen = RANGES.find(({ name }) => name === page.get('range'));
  if (chosen || !history) return chosen ?? HOUR;
  const firsts = history.items.flatMap(({ series }) => Object.values(series).map((values) => values.findIndex((value) => value !== null)));
  const first = Math.min(history.points, ...firsts.filter((index) => index >= 0));
  return SHORT.find(({ length }) => (history.points - first) * history.step_ms <= length) ?? HOUR;
}
