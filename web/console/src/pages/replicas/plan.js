// Shows which replicas a change would move.

import { h } from '../../kit/dom.js';
import { bytes, plural } from '../../kit/format.js';
import { table } from '../../kit/table.js';
import { shown } from '../../kit/text.js';

/** @import { Schemas } from '../../kit/api.js' */

const LISTED_MAX = 200;

/** @param {Schemas['Plan']} plan */
export function planView({ moves, leader_transfers: transfers }) {
  const total = moves.reduce((sum, move) => sum + Number(move.bytes), 0);
  const summary = [
    moves.length > 0 && `${plural(moves.length, 'partition')} will move, which copies ${bytes(total)}.`,
    transfers > 0 && `${plural(transfers, 'partition')} will get another leader.`,
  ].filter(Boolean).join(' ');
  return [
    h('p', h('b', summary || 'Nothing will move.')),
    moves.length > 0 && table(moves.slice(0, LISTED_MAX), {
      label: 'Planned moves',
      key: placeName,
      columns: [
        { title: 'Partition', cell: placeName },
        { title: 'From brokers', cell: ({ from }) => from.join(', ') },
        { title: 'To brokers', cell: ({ from, to }) => to.map((id, index) => [index > 0 && ', ', from.includes(id) ? id : h('b.link', id)]) },
        { title: 'Copies', right: true, wide: true, cell: (move) => bytes(move.bytes) },
        moves.some(({ reason }) => reason) && { title: 'Why', wide: true, cell: ({ reason }) => h('div.wrap.dim', shown(reason ?? '')) },
      ],
    }),
    moves.length > LISTED_MAX && h('p.dim', `The first ${LISTED_MAX} are listed.`),
  ];
}

/** orders / 3 @param {Schemas['TopicPartition']} place */
export function placeName({ topic, partition }) {
  return `${shown(topic)} / ${partition}`;
}
