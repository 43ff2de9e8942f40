// The moves of partitions that are in progress.

import { ApiError, api } from '../../kit/api.js';
import { button } from '../../kit/controls.js';
import { h } from '../../kit/dom.js';
import { bytes, plural, rate } from '../../kit/format.js';
import { bar, cardWith, flag } from '../../kit/layout.js';
import { loaded } from '../../kit/states.js';
import { listQuery, listTable } from '../../kit/table.js';
import { shown } from '../../kit/text.js';
import { cancelMoves } from './cancel.js';
import { cancelMove, mayNotMove } from './dialogs.js';
import { orderedBy, timeLeft, whyNotCancelled } from './move-words.js';
import { placeName } from './plan.js';

/** @import { Page } from '../../kit/page.js' */

const PREFIX = 'moves_';

/** @param {Page} page */
export function pollMoves(page) {
  const query = () => listQuery(page, 'topic', PREFIX);
  return page.poll((signal) => api.get('/moves', { query: query(), signal }), { key: () => JSON.stringify(query()) });
}

/** Shows nothing while no partition moves. @param {Page} page @param {ReturnType<typeof pollMoves>} moves @param {number[]} brokers The ids of all brokers. */
export function movesCard(page, moves, brokers) {
  const isDenied = moves.error instanceof ApiError && moves.error.status === 403;
  if (isDenied || !(moves.data?.total || moves.error)) return null;
  const tools = moves.data && [h('span.dim', plural(moves.data.total, 'partition')), ' ', button('Cancel moves…', () => cancelMoves(brokers), { disabled: mayNotMove() })];
  return cardWith('Moving', tools, loaded(moves, (list) => listTable(page, list, {
    label: 'Moves',
    prefix: PREFIX,
    key: placeName,
    columns: [
      { title: 'Partition', cell: placeName },
      { title: 'To brokers', cell: ({ adding }) => adding.join(', ') || '–' },
      { title: 'From brokers', wide: true, cell: ({ removing }) => removing.join(', ') || '–' },
      { title: 'Copied', cell: ({ bytes_done: done, bytes_total: total }) => bar(total ? Number(done) / Number(total) : 0, h('span.wide', `${bytes(done)} of ${bytes(total)}`)) },
      { title: 'Rate', right: true, wide: true, cell: (move) => rate(move.bytes_per_second ?? null) },
      { title: 'Time left', right: true, cell: (move) => (move.stalled ? flag('warn', timeLeft(move)) : timeLeft(move)) },
      { title: 'Ordered by', wide: true, cell: (move) => h('div.wrap', orderedBy(move)) },
      { title: 'State', wide: true, cell: ({ state }) => h('div.wrap.dim', shown(state)) },
      { title: '', right: true, cell: (move) => button('Cancel…', () => cancelMove(move), { disabled: mayNotMove() ?? whyNotCancelled(move), label: `Cancel the move of ${placeName(move)}` }) },
    ],
  })));
}
