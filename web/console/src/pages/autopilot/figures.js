// The figures of the brokers that the autopilot compares, each with its mean, band or limit.

import { bytes, percent } from '../../kit/format.js';

/** @import { Schemas } from '../../kit/api.js' */
/** @typedef {Schemas['AutopilotBroker']} Broker */
/**
 * @typedef {object} Figure
 * @property {string} title
 * @property {{ id: number, value: number | null, text: string }[]} columns A value is a share of 1; null if unknown.
 * @property {number | null} mean
 * @property {string} meanText
 * @property {[low: number, high: number]} [band]
 * @property {number} [limit]
 * @property {number} top The value at the upper edge.
 */

/** Distance from the mean, as a share of it, from which the autopilot balances. */
export const BAND = 0.2;

/** Keeps small shares apart: 0.4 % is not 0 %. @param {number | null} value */
export function share(value) {
  if (value === null || value === 0 || value >= 0.0995) return percent(value);
  return value < 0.0005 ? '< 0.1 %' : `${(value * 100).toFixed(1)} %`;
}

/** @param {Broker} broker */
export function diskShare({ disk_used_bytes: used, disk_total_bytes: total }) {
  return ratio(used, total);
}

/** @param {Schemas['Autopilot']} it @returns {Figure[]} */
export function figures({ brokers, mean_load: meanLoad, mean_disk: meanDisk, disk_max_percent: limit }) {
  const members = brokers.filter(({ alive, draining }) => alive && !draining);
  const stored = sum(members.map((broker) => broker.stored_bytes));
  const meanStored = ratio(stored, sum(members.map((broker) => broker.disk_total_bytes)));
  return [
    banded('Load, as a share of the cores', brokers.map(({ id, load }) => ({ id, value: load, text: share(load) })), meanLoad, share(meanLoad)),
    banded('Stored, for the size of the disk', brokers.map((broker) => ({
      id: broker.id,
      value: ratio(broker.stored_bytes, broker.disk_total_bytes),
      text: bytes(broker.stored_bytes),
    })), meanStored, bytes(meanStored === null ? null : ratio(stored, members.length))),
    {
      title: 'Disk used, with other files',
      columns: brokers.map((broker) => ({ id: broker.id, value: diskShare(broker), text: share(diskShare(broker)) })),
      mean: meanDisk,
      meanText: share(meanDisk),
      limit: limit / 100,
      top: 1,
    },
  ];
}

/** @param {string} title @param {Figure['columns']} columns @param {number | null} mean @param {string} meanText @returns {Figure} */
function banded(title, columns, mean, meanText) {
  const top = Math.max((mean ?? 0) * 1.5, ...columns.map(({ value }) => value ?? 0)) || 1;
  return { title, columns, mean, meanText, top, band: mean ? [mean * (1 - BAND), mean * (1 + BAND)] : undefined };
}

/** @param {number | null} part @param {number | null} whole */
function ratio(part, whole) {
  return part === null || !whole ? null : Number(part) / Number(whole);
}

/** Returns null if any is unknown. @param {(number | null)[]} amounts */
function sum(amounts) {
  return amounts.includes(null) ? null : amounts.map(Number).reduce((total, amount) => total + amount, 0);
}
