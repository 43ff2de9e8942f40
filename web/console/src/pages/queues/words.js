// Puts a queue's figures and troubles into words.

import { href } from '../../kit/address.js';
import { h } from '../../kit/dom.js';
import { count, duration, plural } from '../../kit/format.js';
import { flag } from '../../kit/layout.js';
import { sentence, shown } from '../../kit/text.js';

/** @import { Schemas } from '../../kit/api.js' */
/** @import { Cause } from '../../kit/layout.js' */
/** @typedef {Schemas['QueueFigures']} Figures */

/** A queue's page gives the reasons of this many partitions above its tables. */
const CAUSES_MAX = 3;

/** @param {Figures} figures */
export function lagOf({ lag, known_lag: known }) {
  return lag === null && known > 0 ? `At least ${count(known)}` : count(lag);
}

/** @param {Figures} figures */
export function workersOf({ workers, unknown_partitions: unknown }) {
  return unknown === 0 ? count(workers) : workers > 0 ? `At least ${count(workers)}` : count(null);
}

/** The age of the oldest unfinished record. @param {{ lag: number | null, oldest_timestamp: number | null }} figures */
export function ageOf({ lag, oldest_timestamp: oldest }) {
  if (oldest === null) return lag === 0 ? h('span.dim', 'None') : duration(null);
  const age = duration(Math.max(0, Math.floor((Date.now() - Number(oldest)) / 1000)) * 1000);
  return lag === null ? `At least ${age}` : age;
}

/** @param {Figures} figures @param {Schemas['QueueSummary']} queue @param {boolean} isFull */
export function stateOf(figures, queue, isFull) {
  const state = deliveryState(figures, queue);
  return isFull ? [flag('warn', 'Full: refuses producers'), ' · ', state] : state;
}

/** @param {Figures} figures @param {Schemas['QueueSummary']} queue */
function deliveryState({ lag, open, workers, partitions, stalled_partitions: stalled, unknown_partitions: unknown }, queue) {
  if (queue.is_paused) return flag('warn', 'Paused');
  if (stalled > 0) return flag('warn', `${plural(stalled, 'partition')} stalled`);
  if (unknown > 0) return flag('warn', `${plural(unknown, 'partition')} unknown`);
  if (lag === null) return h('span.dim', 'Not known');
  if (partitions === 0) return h('span.dim', 'No partitions');
  if (lag === 0) return h('span.dim', 'Empty');
  // A worker over HTTP shows only by its locks while it works.
  if (open?.locked) return 'Working';
  return h('span.dim', workers === 0 ? 'No workers' : 'Waiting');
}

/**
 * Splits a lag into its parts: 2 locked · 1 waiting · 900 not read yet
 * @param {number} lag
 * @param {Schemas['OpenJobCounts']} open
 */
export function lagParts(lag, open) {
  const parts = { ...open, 'not read yet': Number(lag) - openTotal(open) };
  return Object.entries(parts).filter(([, number]) => number > 0).map(([state, number]) => `${count(number)} ${state}`).join(' · ');
}

/** @param {Schemas['OpenJobCounts']} open */
export function openTotal(open) {
  return Object.values(open).reduce((sum, number) => sum + number, 0);
}

/** Returns the partitions in which the queue refuses producers. @param {Schemas['Queue']} described */
export function fullPartitions({ queue: { hold_bytes: bound }, partitions }) {
  return partitions.filter(({ progress }) => bound !== null && (progress?.held_bytes ?? 0) >= bound);
}

/** @param {Schemas['Queue']} described @returns {Cause[]} */
export function queueCauses(described) {
  const { queue, partitions } = described;
  const troubled = partitions.filter(({ progress }) => !progress || progress.stall);
  const full = fullPartitions(described);
  const more = troubled.length - CAUSES_MAX;
  /** @type {(title: string, text: string, action?: string[]) => Cause} */
  const warn = (title, text, action) => ({ level: 'warn', title, text, action });
  return [
    ...queue.topics.filter((topic) => topic.topic_id === null).map(({ name }) => (
      warn(`Topic ${shown(name)} does not exist.`, 'If it is created again, the queue reads it from its start.')
    )),
    ...full.slice(0, 1).map(({ topic, partition, progress }) => warn(
      `The queue is full in ${plural(full.length, 'partition')}, so producers are refused.`,
      `Finish or drop the oldest job, such as ${shown(topic)} / ${partition} @ ${progress?.lowest_unfinished}, or let the queue hold more.`)),
    ...troubled.slice(0, CAUSES_MAX).map(({ topic, partition, progress, error }) => (progress
      ? warn(`${shown(topic)} / ${partition} is stalled.`, sentence(progress.stall ?? ''))
      : warn(`The state of ${shown(topic)} / ${partition} is unknown.`, sentence(error ?? ''), ['Show partitions', href(['topics', topic, 'partitions'])])
    )),
    ...(more > 0 ? [warn(`And ${plural(more, 'more partition')}.`, 'The table of partitions has the reasons.')] : []),
  ];
}
