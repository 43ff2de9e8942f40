// The page Queues: the list of all queues, or one of them.

import { href } from '../../kit/address.js';
import { api } from '../../kit/api.js';
import { button, filterBox } from '../../kit/controls.js';
import { h } from '../../kit/dom.js';
import { count, listed } from '../../kit/format.js';
import { card, header, updated } from '../../kit/layout.js';
import { isRestricted, session } from '../../kit/session.js';
import { commandLine } from '../../kit/shell.js';
import { empty, loaded } from '../../kit/states.js';
import { listQuery, listTable } from '../../kit/table.js';
import { shown } from '../../kit/text.js';
import { undoAfterDeletion } from '../deleted/undo.js';
import { createQueue } from './changes.js';
import { isNotedAsFull } from './notes.js';
import { queuePage } from './queue.js';
import { ageOf, lagOf, stateOf, workersOf } from './words.js';

/** @import { Schemas } from '../../kit/api.js' */
/** @import { Page } from '../../kit/page.js' */

const ORDER = 'name';

/** @param {Page} page */
export default function queues(page) {
  const [name] = page.path;
  if (name !== undefined) return queuePage(page, name);

  const list = page.poll((signal) => api.get('/queues', { query: listQuery(page, ORDER), signal }));
  // The list has no held bytes, so only the health tells which queues are full. A denied request would be audited.
  const health = session().allowed.includes('describe')
    ? page.poll((signal) => api.get('/cluster/health', { signal }), { key: () => '' })
    : undefined;
  const isFull = (/** @type {string} */ queue) => !health?.error && isNotedAsFull(health?.data?.notes ?? [], queue);
  return () => [
    // A partition that is missing hides no queue.
    header('Queues', { facts: list.data && listed({ ...list.data, missing: [] }, 'queue') },
      updated(list), button('Create queue…', createQueue, { main: true })),
    undoAfterDeletion(page, 'queue'),
    h('div.row', filterBox(page, { placeholder: 'Part of a name' })),
    card(null, loaded(list, (data) => listTable(page, data, {
      label: 'Queues',
      sort: ORDER,
      key: ({ queue }) => queue.name,
      href: ({ queue }) => href(['queues', queue.name]),
      empty: empty(isRestricted() ? 'No queues that you may see' : 'No queues yet',
        'A queue shares the records of its topics among any number of workers:',
        commandLine('queue create', ['mail'], { topic: 'TOPIC' })),
      columns: [
        { title: 'Queue', sort: 'name', cell: ({ queue }) => shown(queue.name) },
        { title: 'Topics', wide: true, cell: ({ queue }) => topicsOf(queue) },
        { title: 'Lag', sort: 'lag', right: true, cell: ({ figures }) => figures && lagOf(figures) },
        { title: 'Oldest', sort: 'age', right: true, wide: true, cell: ({ figures }) => figures && ageOf(figures) },
        { title: 'Workers', sort: 'workers', right: true, wide: true, cell: ({ figures }) => figures && workersOf(figures) },
        { title: 'State', sort: 'stalled_partitions', cell: ({ figures, queue }) => figures && stateOf(figures, queue, isFull(queue.name)) },
      ],
    }))),
  ];
}

/** @param {Schemas['QueueSummary']} queue */
function topicsOf({ topics: [first, ...others], hidden_topics: hidden = 0 }) {
  if (!first) return hidden > 0 && h('span.dim', `${count(hidden)} that you may not see`);
  const more = others.length + hidden;
  return [shown(first.name), more > 0 && h('span.dim', ` and ${count(more)} more`)];
}
