// The page Deleted: the topics and queues that can still come back.

import { api } from '../../kit/api.js';
import { button, filterBox } from '../../kit/controls.js';
import { h, styles } from '../../kit/dom.js';
import { ago, bytes, count, duration, time } from '../../kit/format.js';
import { cardWith, flag, header, updated } from '../../kit/layout.js';
import { prose } from '../../kit/prose.js';
import { isRestricted } from '../../kit/session.js';
import { commandLine } from '../../kit/shell.js';
import { empty, loaded } from '../../kit/states.js';
import { listQuery, listTable } from '../../kit/table.js';
import { shown } from '../../kit/text.js';
import { bringBack, removeNow } from './changes.js';
import { idOf, mayNot } from './kept.js';

/** @import { Schemas } from '../../kit/api.js' */
/** @import { Page } from '../../kit/page.js' */
/** @import { Column } from '../../kit/table.js' */
/** @import { Kept } from './kept.js' */

await styles(new URL('deleted.css', import.meta.url));

const ORDER = '-deleted_at_ms';
/** Begins the names that the table of queues has in the address. */
const QUEUES = 'queue-';

/** @type {Column<Kept>[]} */
const LAST_COLUMNS = [
  { title: 'Deleted', sort: 'deleted_at_ms', right: true, wide: true, cell: ({ deleted_at_ms: at }) => h('span', { title: time(at) }, ago(at)) },
  { title: 'By', wide: true, cell: (kept) => nameCell(kept.deleted_by) },
  { title: 'Time left', sort: 'kept_until_ms', right: true, cell: timeLeftCell },
  { title: '', right: true, cell: changesCell },
];

/** @param {Page} page */
export default function deleted(page) {
  const topics = page.poll((signal) => api.get('/deleted/topics', { query: listQuery(page, ORDER), signal }));
  const queues = page.poll((signal) => api.get('/deleted/queues', { query: listQuery(page, ORDER, QUEUES), signal }));
  return () => [
    header('Deleted', { facts: topics.data && windowText(topics.data.window_ms) }, updated(topics)),
    cardWith('Topics', filterBox(page, { label: 'Filter topics' }), loaded(topics, (data) => listTable(page, data, {
      label: 'Deleted topics',
      sort: ORDER,
      key: idOf,
      empty: data.window_ms > 0
        ? empty(noneText('topics'))
        : empty(noneText('topics'), 'This cluster removes them at once. This keeps topics and queues for a day:',
          commandLine('cluster config set', ['undelete.window=1d'])),
      columns: [
        { title: 'Topic', sort: 'name', cell: (topic) => nameCell(topic.name) },
        { title: 'State', cell: stateCell },
        { title: 'Partitions', right: true, wide: true, cell: (topic) => count(topic.partitions) },
        { title: 'On disks', sort: 'bytes', right: true, wide: true, cell: (topic) => bytes(topic.bytes) },
        ...LAST_COLUMNS,
      ],
    }))),
    cardWith('Queues', filterBox(page, { name: `${QUEUES}match`, label: 'Filter queues' }), loaded(queues, (data) => listTable(page, data, {
      label: 'Deleted queues',
      prefix: QUEUES,
      sort: ORDER,
      key: idOf,
      empty: empty(noneText('queues')),
      columns: [
        { title: 'Queue', sort: 'name', cell: (queue) => nameCell(queue.name) },
        { title: 'Topics', wide: true, cell: (queue) => nameCell(queue.topics.join(', ')) },
        ...LAST_COLUMNS,
      ],
    }))),
  ];
}

/** @param {number} windowMs */
function windowText(windowMs) {
  return windowMs > 0 ? `Kept for ${duration(windowMs)}. Topics go earlier if a disk runs short` : 'New deletions cannot be undone';
}

/** @param {string} things */
function noneText(things) {
  return `No deleted ${things}${isRestricted() ? ' that you may see' : ''}`;
}

/** @param {string} name */
function nameCell(name) {
  return h('div.name.deleted-name', { title: shown(name) }, shown(name));
}

/** @param {Schemas['KeptTopic']} topic */
function stateCell({ state, detail, missed_erasure_at_ms: erasedAt }) {
  const word = state === 'whole' ? 'Whole' : state === 'incomplete' ? flag('bad', 'Incomplete') : flag('warn', 'Not known');
  return h('div.wrap.deleted-state', word,
    detail && h('small.dim.wide', prose(detail)),
    erasedAt !== null && h('small', flag('warn', 'Has missed an erasure')));
}

/** @param {Kept} kept */
function timeLeftCell({ kept_until_ms: until }) {
  const left = Number(until) - Date.now();
  return h('span', { title: `Until ${time(until)}` }, left > 0 ? duration(left) : 'None');
}

/** @param {Kept} kept */
function changesCell(kept) {
  const name = shown(kept.name);
  return h('span.deleted-changes',
    button('Bring back…', () => bringBack(kept), { disabled: mayNot(kept, 'read'), label: `Bring back ${name}` }),
    button('Remove now…', () => removeNow(kept), { disabled: mayNot(kept, 'delete'), label: `Remove now ${name}` }));
}
