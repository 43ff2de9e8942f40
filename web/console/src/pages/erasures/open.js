// Lists the erasures of which a copy remains. The cluster keeps only hashes, so the list has no keys.

import { h } from '../../kit/dom.js';
import { count, time } from '../../kit/format.js';
import { flag } from '../../kit/layout.js';
import { empty } from '../../kit/states.js';
import { table } from '../../kit/table.js';
import { shown } from '../../kit/text.js';

/** @import { Schemas } from '../../kit/api.js' */

/** @param {Schemas['OpenErasureList']} list */
export function openErasures({ items }) {
  return [
    table(items, {
      label: 'Erasures under way',
      key: (erasure) => `${erasure.topic}/${erasure.begun_at_ms}`,
      empty: empty('No erasure is under way'),
      columns: [
        { title: 'Topic', cell: (erasure) => shown(erasure.topic) },
        { title: 'Begun', cell: ({ begun_at_ms: at }) => (at === null ? 'unknown' : time(at)) },
        { title: 'Partitions', right: true, wide: true, cell: (erasure) => count(erasure.partitions.length) },
        { title: 'Records in this topic', cell: ({ records }) => (records === 'done' ? 'gone' : flag('warn', records)) },
        { title: 'Waits for', wide: true, cell: awaited },
      ],
    }),
    items.length > 0 && h('p.pad.dim', 'The cluster keeps only hashes of erased keys. For a receipt, enter the keys and choose Show status.'),
  ];
}

/** @param {Schemas['OpenErasure']} erasure */
function awaited({ records, has_tombstones: hasTombstones }) {
  if (records === 'unknown') return 'a replica that does not answer';
  if (records !== 'done') return 'replicas or the archive';
  return hasTombstones ? 'the tombstones to expire' : 'other copies, such as backups and mirrors';
}
