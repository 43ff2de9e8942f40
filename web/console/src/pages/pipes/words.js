// Turns the status of a pipe into words.

import { bytes, count, percent, plural } from '../../kit/format.js';
import { flag } from '../../kit/layout.js';
import { sentence, shown } from '../../kit/text.js';

/** @import { Schemas } from '../../kit/api.js' */
/** @import { Cause, Level } from '../../kit/layout.js' */
/** @typedef {Schemas['Pipe']} Pipe */

/** @type {Record<Pipe['state'], [text: string, level?: Level]>} */
const STATES = {
  starting: ['Starting'],
  standby: ['Standing by'],
  snapshot: ['Copying'],
  running: ['Running'],
  retrying: ['Retrying', 'warn'],
  stopped: ['Stopped'],
  failed: ['Failed', 'bad'],
  gone: ['No runner', 'bad'],
  unknown: ['Not known'],
};

/** @param {Pipe} pipe */
export function stateOf({ state, snapshot }) {
  const [text, level] = STATES[state] ?? STATES.unknown;
  if (level) return flag(level, text);
  if (!snapshot) return text;
  const { table, tables_done: done, tables, rows, rows_estimated: estimated } = snapshot;
  // The estimate is PostgreSQL's, and may be too low.
  const progress = estimated ? percent(Math.min(0.99, Number(rows) / Number(estimated))) : plural(rows, 'row');
  return `${text} ${shown(table)}, table ${count(Math.min(done + 1, tables))} of ${count(tables)}, ${progress}`;
}

/** @param {Pipe} pipe */
export function lagOf({ lag_bytes: size, lag_offsets: offsets }) {
  return offsets === null ? bytes(size) : plural(offsets, 'offset');
}

/** Returns what is wrong with the pipes, the worst first. @param {Pipe[]} pipes @returns {Cause[]} */
export function causesOf(pipes) {
  /** @param {Pipe['state']} state @param {Level} level @param {string} what @param {string} [advice] */
  const of = (state, level, what, advice) => pipes.filter((pipe) => pipe.state === state).map(({ name, problem }) => (
    { level, title: `Pipe ${shown(name)} ${what}.`, text: advice ?? (problem && sentence(problem)) }));
  return [
    ...of('failed', 'bad', 'has failed'),
    ...of('gone', 'bad', 'has no runner', 'It has ended without a report, or cannot reach the cluster. Start it again with `flowstone pipe run FILE`.'),
    ...of('retrying', 'warn', 'is retrying'),
  ];
}
