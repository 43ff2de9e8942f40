// The dialog that cancels all moves, or those to or from one broker.

import { api } from '../../kit/api.js';
import { change } from '../../kit/dialog.js';
import { h } from '../../kit/dom.js';
import { choice } from '../../kit/fields.js';
import { commandLine } from '../../kit/shell.js';
import { table } from '../../kit/table.js';
import { prose } from '../../kit/prose.js';
import { shown } from '../../kit/text.js';
import { cancelSummary } from './move-words.js';
import { placeName } from './plan.js';

/** @import { Schemas } from '../../kit/api.js' */

const LISTED_MAX = 200;

/** @param {number[]} brokers The ids of all brokers. */
export function cancelMoves(brokers) {
  const choices = [['all', 'All moves'], ...brokers.flatMap((id) => [
    [`to ${id}`, `To broker ${id}`],
    [`from ${id}`, `From broker ${id}`],
    [`broker ${id}`, `To or from broker ${id}`],
  ])];
  return change({
    title: 'Cancel moves',
    verb: 'Cancel the moves',
    intro: 'Each partition stays on the brokers that had it. What was copied so far is dropped.',
    fields: () => choice('Which moves', 'which', choices),
    command: (values) => commandLine('partition cancel-move', [], chosen(values)),
    plan: (values, signal) => api.delete('/moves', { query: { ...chosen(values), dry_run: true }, signal }),
    showPlan: outcomes,
    refuse: (plan) => !plan.moves.some(({ outcome }) => outcome === 'cancelled') && 'No such move can be cancelled now.',
    run: (values) => api.delete('/moves', { query: chosen(values) }),
    done: outcomes,
  });
}

/** Returns the parameters of the route, which are also the flags of the command. @param {Record<string, string>} values */
function chosen({ which = '' }) {
  const [side, id] = which.split(' ');
  const at = (/** @type {string} */ name) => (side === name ? Number(id) : undefined);
  return { all: id === undefined ? true : undefined, to: at('to'), from: at('from'), broker: at('broker') };
}

/** @param {Schemas['CancelledMoves']} result */
function outcomes(result) {
  const { moves, notes } = result;
  const sorted = [...moves.filter(({ outcome }) => outcome !== 'cancelled'), ...moves.filter(({ outcome }) => outcome === 'cancelled')];
  return [
    h('p', h('b', cancelSummary(result))),
    notes.map((note) => h('p.warn', prose(note))),
    moves.length > 0 && table(sorted.slice(0, LISTED_MAX), {
      label: 'Moves to cancel',
      key: placeName,
      columns: [
        { title: 'Partition', cell: placeName },
        { title: 'To brokers', cell: ({ adding }) => adding.join(', ') || '–' },
        { title: 'From brokers', wide: true, cell: ({ removing }) => removing.join(', ') || '–' },
        { title: 'Result', cell: ({ outcome, error }) => h('div.wrap', shown(outcome.replaceAll('_', ' ')), error && `: ${shown(error)}`) },
      ],
    }),
    moves.length > LISTED_MAX && h('p.dim', `The first ${LISTED_MAX} are listed, beginning with those that go on.`),
  ];
}
