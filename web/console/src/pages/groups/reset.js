// Turns the form of a reset into its request and its command, and sums up its plan.

import { plural } from '../../kit/format.js';
import { commandLine } from '../../kit/shell.js';
import { fromInput } from '../records/time-input.js';

/** @import { Schemas } from '../../kit/api.js' */
/** @typedef {{ to: string, topics: string[], partitions: number[] }} Request */

/** Reads the form. Throws if a field is not valid. @param {Partial<Record<string, string>>} values @returns {Request} */
export function resetRequest({ where = '', amount = '', moment = '', topic = '', partitions = '' }) {
  const numbers = partitions.split(/[\s,]+/).filter(Boolean);
  if (!numbers.every((number) => /^\d+$/.test(number))) throw new Error('Write partitions as numbers, such as 0, 3.');
  return { to: position(where, amount.trim(), moment), topics: topic ? [topic] : [], partitions: numbers.map(Number) };
}

/** @param {string} group @param {Request} request */
export function resetCommand(group, { to, topics, partitions }) {
  return commandLine('group seek', [group], { to, topic: topics, partition: partitions });
}

/** Says what a reset does to the records. @param {Schemas['OffsetChange'][]} changes */
export function resetEffect(changes) {
  const total = (/** @type {number} */ sign) => changes.reduce((sum, { records }) => sum + Math.max(0, sign * Number(records)), 0);
  const [skipped, again] = [total(1), total(-1)];
  return {
    skips: skipped > 0,
    text: [
      skipped > 0 && `${plural(skipped, 'record')} will be skipped.`,
      again > 0 && `${plural(again, 'record')} will be read again.`,
    ].filter(Boolean).join(' ') || 'No record is skipped or read again.',
  };
}

/** Returns a position as `--to` takes it. @param {string} where @param {string} amount @param {string} moment */
function position(where, amount, moment) {
  if (where === 'start' || where === 'end') return where;
  if (where === 'time') {
    const time = fromInput(moment);
    if (Number.isNaN(time)) throw new Error('Choose a date and a time.');
    return `@${new Date(time).toISOString().replace('.000', '')}`;
  }
  if (where === 'ago') {
    if (!/^\.?\d/.test(amount)) throw new Error('Write a span of time, such as 30m, 1h or 2d.');
    return `@-${amount.replaceAll(' ', '')}`;
  }
  if (!/^\d+$/.test(amount)) throw new Error('Write a whole number, without separators.');
  return where === 'last' ? `-${amount}` : amount;
}
