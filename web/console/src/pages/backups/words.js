// Turns the archive's state into sentences.

import { href } from '../../kit/address.js';
import { bytes, count, duration, plural } from '../../kit/format.js';
import { sentence } from '../../kit/text.js';

/** @import { Schemas } from '../../kit/api.js' */
/** @import { Cause } from '../../kit/layout.js' */
/** @typedef {Schemas['Archive']} Archive */

/** Returns what is wrong with the archive, the worst first. @param {Archive | null | undefined} archive @returns {Cause[]} */
export function archiveCauses(archive) {
  return (archive?.problems ?? []).map(({ what, remedy }, index) => ({
    // Missing objects are always the first problem.
    level: index === 0 && archive?.objects_missing ? 'bad' : 'warn',
    title: sentence(what),
    text: sentence(remedy),
    action: ['Show backups', href(['backups'])],
  }));
}

/** last backup 2 min 10 s ago, 4.1 MB waiting @param {Archive} archive */
export function summary({ backup_age_ms: age, pending_bytes: waiting }) {
  const backup = age === null ? 'no complete backup known' : `last backup ${ageOf(age)}`;
  return waiting ? `${backup}, ${bytes(waiting)} waiting` : backup;
}

/** a, b and 3 more @param {string[]} names Some of the topics. @param {number} total */
export function someOf(names, total) {
  const first = names.slice(0, 10);
  if (first.length === 0) return plural(total, 'topic');
  return total > first.length ? `${first.join(', ')} and ${count(total - first.length)} more` : first.join(', ');
}

/** Returns the end of a backup's state: the topics that it does not cover. @param {Schemas['Backup']} backup */
export function without({ lacking, partial }) {
  if (!lacking?.count) return '';
  return `${partial === null ? ', without the' : '; lacks'} records of ${someOf(lacking.names, lacking.count)}`;
}

/** A broker that has not answered may have more. @param {Archive} archive */
export function waiting({ pending_bytes: pending, brokers }) {
  if (brokers.every(({ answered }) => answered)) return bytes(pending);
  return pending ? `At least ${bytes(pending)}` : 'Unknown: a broker has not answered';
}

/** The controller has measured the age, so the browser's clock does not matter. @param {number} milliseconds */
export function ageOf(milliseconds) {
  return milliseconds < 1000 ? 'just now' : `${duration(milliseconds - (milliseconds % 1000))} ago`;
}

/** checking objects, 12 of 80 @param {Schemas['Progress']} progress */
export function step({ step: name, done, total, in_bytes: inBytes }) {
  const amount = inBytes ? bytes : count;
  return total === null ? name : `${name}, ${amount(done)} of ${amount(total)}`;
}
