// Turns the form of a reset into its request and its command, and sums up its plan.

import { plural } from '../../kit/format.js';
import { commandLine } from '../../kit/shell.js';
import { fromInput } from '../records/time-input.js';

/** @import { Schemas } from '../../kit/api.js' */
/** @typedef {({ to: string, shift_by?: undefined } | { to?: undefined, shift_by: number }) & { topics: string[], partitions: number[] }} Request */

/** Reads the form. Throws if a field is not valid. @param {Partial<Record<string, string>>} values @returns {Request} */
export function resetRequest({ where = '', amount = '', moment = '', other = '', topic = '', partitions = '' }) {
  const numbers = partitions.split(/[\s,]+/).filter(Boolean);
  if (!numbers.every((number) => /^\d+$/.test(number))) throw new Error('Write partitions as numbers, such as 0, 3.');
  const scope = { topics: topic ? [topic] : [], partitions: numbers.map(Number) };
  if (where === 'skip' || where === 'back') return { shift_by: Number(whole(amount.trim())) * (where === 'back' ? -1 : 1), ...scope };
  if (where === 'group' && !other) throw new Error('Name the group whose offsets are copied.');
  return { to: where === 'group' ? `group:${other}` : position(where, amount.trim(), moment), ...scope };
}

/** @param {string} group @param {Request} request */
export function resetCommand(group, { to, shift_by: shift, topics, partitions }) {
  return commandLine('group seek', [group], { to, 'shift-by': shift, topic: topics, partition: partitions });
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
  return where === 'last' ? `-${whole(amount)}` : whole(amount);
}

/** @param {string} amount */
function whole(amount) {
  if (!/^\d+$/.test(amount)) throw new Error('Write a whole number, without a sign or separators.');
  return amount;
}
