// The list of topics. The broker filters, sorts and pages it, so its length does not matter here.

import { href } from '../../kit/address.js';
import { api } from '../../kit/api.js';
import { button, filterBox, select } from '../../kit/controls.js';
import { h, styles } from '../../kit/dom.js';
import { bytes, compact, count, plural, rate } from '../../kit/format.js';
import { card, flag, header, updated } from '../../kit/layout.js';
import { isRestricted } from '../../kit/session.js';
import { commandLine } from '../../kit/shell.js';
import { empty, loaded } from '../../kit/states.js';
import { listQuery, listTable } from '../../kit/table.js';
import { shown } from '../../kit/text.js';
import { undoAfterDeletion } from '../deleted/undo.js';
import { lagTime } from '../groups/words.js';
import { createTopic } from './changes.js';

/** @import { Schemas } from '../../kit/api.js' */
/** @import { Page } from '../../kit/page.js' */
/** @import { Column } from '../../kit/table.js' */

await styles(new URL('topics.css', import.meta.url));

/** @type {(isIncomplete: boolean) => Column<Schemas['TopicSummary']>[]} A topic of an incomplete list may have unknown readers. */
const columns = (isIncomplete) => [
  { title: 'Topic', sort: 'name', cell: nameCell },
  { title: 'Partitions', sort: 'partitions', right: true, wide: true, cell: (topic) => count(topic.partitions) },
  { title: 'Replicas', right: true, wide: true, cell: (topic) => topic.replication_factor },
  { title: 'Records', sort: 'records', right: true, wide: true, cell: (topic) => compact(topic.records) },
  { title: 'Size', sort: 'bytes', right: true, cell: (topic) => bytes(topic.bytes) },
  { title: 'Written', sort: 'bytes_in', right: true, cell: (topic) => rateCell(topic.rates.bytes_in) },
  { title: 'Read', sort: 'bytes_out', right: true, wide: true, cell: (topic) => rateCell(topic.rates.bytes_out) },
  { title: 'Readers', wide: true, cell: (topic) => readersCell(topic) ?? (isIncomplete && count(null)) },
  {
    title: 'Largest group lag', sort: 'lag_seconds', right: true, wide: true,
    cell: ({ groups: [worst] }) => (worst ? lagTime(worst) : isIncomplete && count(null)),
  },
];

/** @param {Page} page */
export function topicList(page) {
  const list = page.poll((signal) => {
    const query = { ...listQuery(page, 'name'), internal: page.get('internal') ? true : undefined };
    return api.get('/topics', { query, signal });
  });
  const kinds = [['', 'Without internal topics'], ['true', 'With internal topics']];
  return () => [
    // An ACL can allow some names and not others, so the button is never disabled.
    header('Topics', { facts: list.data && `${plural(list.data.total, 'topic')}${isRestricted() ? ' that you may see' : ''}` },
      updated(list), button('Create topic…', createTopic, { main: true })),
    undoAfterDeletion(page, 'topic'),
    h('div.row',
      filterBox(page, { placeholder: 'Part of a name' }),
      select('Which topics', kinds, page.get('internal'), (internal) => page.set({ internal, cursor: null }))),
    card(null, loaded(list, (data) => listTable(page, data, {
      label: 'Topics',
      sort: 'name',
      columns: columns(data.missing.length > 0),
      key: (topic) => topic.name,
      href: (topic) => href(['topics', topic.name]),
      empty: empty(isRestricted() ? 'No topics that you may see' : 'No topics yet', 'Use Create topic, or run:',
        commandLine('topic create', ['orders'])),
    }))),
  ];
}

/** @param {Schemas['TopicSummary']} topic */
function nameCell({ name, mirror, frozen, leaderless, under_replicated: behind }) {
  const kind = mirror === null ? frozen && 'frozen' : 'mirror';
  const trouble = leaderless > 0
    ? flag('bad', `${count(leaderless)} unavailable`)
    : behind > 0 && flag('warn', `${count(behind)} short of a replica`);
  return [shown(name), kind && h('span.topic-trouble.dim', kind), trouble && h('span.topic-trouble', trouble)];
}

/** @param {number | null} bytesPerSecond */
function rateCell(bytesPerSecond) {
  return h('span', { class: !bytesPerSecond && 'dim' }, rate(bytesPerSecond));
}

/** Names the group with the largest lag, and the first queue. @param {Schemas['TopicSummary']} topic */
function readersCell({ name, groups: [worst], group_count: groups, queues: [queue], queue_count: queues }) {
  if (groups + queues === 0) return undefined;
  return h('div.topic-groups',
    worst && h('a.name', { href: href(['groups', worst.group]) }, shown(worst.group)),
    groups > 1 && h('a.dim', { href: href(['topics', name, 'groups']) }, `and ${count(groups - 1)} more`),
    queue !== undefined && [h('span.dim', worst && '· ', 'queue'), h('a.name', { href: href(['queues', queue]) }, shown(queue))],
    queues > 1 && h('a.dim', { href: href(['topics', name]) }, `and ${count(queues - 1)} more`));
}
