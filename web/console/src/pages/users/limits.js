// Turns the form of a quota into its request and its commands.

import { commandLine } from '../../kit/shell.js';
import { bytesOf } from '../../kit/units.js';

/** @import { Schemas } from '../../kit/api.js' */
/** @typedef {Exclude<keyof Schemas['Quota'], 'entity'>} Limit */

/** @type {{ name: Limit, flag: string, title: string, isBytes?: boolean }[]} */
export const LIMITS = [
  { name: 'bytes_in', flag: 'in', title: 'Written per second', isBytes: true },
  { name: 'bytes_out', flag: 'out', title: 'Read per second', isBytes: true },
  { name: 'requests', flag: 'requests', title: 'Requests per second' },
  { name: 'mutation_rate', flag: 'mutation-rate', title: 'Partitions changed per second' },
  { name: 'request_percentage', flag: 'request-percentage', title: 'Percent of a thread' },
  { name: 'connections', flag: 'connections', title: 'Connections' },
  { name: 'connection_rate', flag: 'connection-rate', title: 'New connections per second' },
];
/** @type {[string, number][]} The units of `flowstone quota`, the largest first. */
const UNITS = [['GiB', 2 ** 30], ['GB', 1e9], ['MiB', 2 ** 20], ['MB', 1e6], ['KiB', 2 ** 10], ['kB', 1e3], ['B', 1]];

/** Writes bytes exactly, in the largest unit that divides them. @param {number} amount */
export function exactSize(amount) {
  const [unit, factor] = UNITS.find(([, size]) => Number(amount) % size === 0) ?? ['B', 1];
  return `${Number(amount) / factor}${unit}`;
}

/** Returns `User:NAME`, `ClientId:ID` or `Ip:ADDRESS`. @param {string} text */
export function entityOf(text) {
  if (/^(User|Ip|ClientId):/.test(text)) return text;
  return /^(\d+(\.\d+){3}|[\da-f]*:[\da-f]*:[\da-f:.]*)$/i.test(text) ? `Ip:${text}` : `User:${text}`;
}

/**
 * Returns the limits that a form changes; null removes one. Throws if a field is not valid.
 * @param {Partial<Record<string, string>>} values @param {Schemas['Quota']} [before]
 */
export function quotaChange(values, before) {
  /** @type {Schemas['QuotaChange']} */
  const change = {};
  for (const { name, title, isBytes } of LIMITS) {
    const text = values[name]?.trim();
    const amount = text ? amountOf(text, isBytes) : null;
    if (Number.isNaN(amount)) throw new Error(`${title}: write ${isBytes ? 'a size above 0, such as 500kB or 10MB' : 'a whole number above 0'}.`);
    if (amount !== (before?.[name] ?? null)) change[name] = amount;
  }
  if (Object.keys(change).length === 0) throw new Error(before ? 'No limit was changed.' : 'Set at least one limit.');
  return change;
}

/** @param {string} entity @param {Schemas['QuotaChange']} change */
export function quotaCommands(entity, change) {
  const set = LIMITS.flatMap(({ name, flag, isBytes }) => {
    const amount = change[name];
    return amount ? [[flag, isBytes ? exactSize(amount) : amount]] : [];
  });
  const unset = LIMITS.filter(({ name }) => change[name] === null).map(({ flag }) => [flag, true]);
  return [
    set.length > 0 && commandLine('quota set', [entity], Object.fromEntries(set)),
    unset.length > 0 && commandLine('quota unset', [entity], Object.fromEntries(unset)),
  ].filter(Boolean).join('\n');
}

/** Returns NaN if the text is no amount. @param {string} text @param {boolean} [isBytes] */
function amountOf(text, isBytes) {
  const amount = isBytes ? bytesOf(text.replace(/\/s$/i, '')) : Number(/^\d+$/.exec(text)?.[0]);
  return Number.isSafeInteger(amount) && amount > 0 ? amount : NaN;
}
