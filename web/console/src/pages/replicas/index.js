// The page Replicas: where each partition is, what is wrong with it, and the moves in progress.

import { href } from '../../kit/address.js';
import { api } from '../../kit/api.js';
import { button, filterBox, menu, select } from '../../kit/controls.js';
import { h } from '../../kit/dom.js';
import { bytes, count, plural } from '../../kit/format.js';
import { cardWith, causes, flag, header, updated } from '../../kit/layout.js';
import { localTable } from '../../kit/table.js';
import { shown } from '../../kit/text.js';
import { causesAt } from '../brokers/health.js';
import { isMoving, lagging } from './cells.js';
import { partitionActions, rebalanceButton } from './dialogs.js';
import { mapCard, topicProblems } from './map.js';
import { movesCard, pollMoves } from './moves.js';
import { placeName } from './plan.js';

/** @import { Schemas } from '../../kit/api.js' */
/** @import { Page } from '../../kit/page.js' */
/** @import { Placed } from './dialogs.js' */

/** The map shows this many topics, the worst first. */
const MAP_TOPICS = 500;
const PREFIX = 'table_';

/** @param {Page} page */
export default function replicas(page) {
  const query = () => ({
    match: page.get('match'),
    topic: page.get('topic'),
    broker: page.get('broker') ? Number(page.get('broker')) : undefined,
    internal: Boolean(page.get('internal')) || page.get('topic').startsWith('__'),
  });
  const map = page.poll((signal) => api.get('/cluster/replicas', { query: { ...query(), sort: '-problems', limit: MAP_TOPICS }, signal }), {
    key: () => JSON.stringify(query()),
  });
  const health = page.poll((signal) => api.get('/cluster/health', { signal }), { key: () => '' });
  const moves = pollMoves(page);

  return () => {
    const { topic, internal } = query();
    const { data } = map;
    const facts = data && plural(data.partitions, 'partition');
    const brokers = (data?.brokers ?? []).map((id) => [String(id), `On broker ${id}`]);
    return [
      header(topic || 'Replicas', { facts, parent: topic ? ['Replicas', href(['replicas'])] : undefined }, updated(map), rebalanceButton()),
      causes(causesAt(health.data, page.href({}))),
      !topic && h('div.row',
        filterBox(page, { placeholder: 'Part of a topic’s name' }),
        select('Broker', [['', 'On all brokers'], ...brokers], page.get('broker'), (broker) => page.set({ broker })),
        button('Internal topics', () => page.set({ internal: !internal }), { pressed: internal })),
      movesCard(page, moves, data?.brokers ?? []),
      mapCard(map, health.data?.brokers ?? [], topic && h('a.link', { href: href(['topics', topic]) }, 'Records')),
      data && data.items.length > 0 && (data.by === 'topic' ? topicsCard(page, data) : partitionsCard(page, data)),
    ];
  };
}

/** @param {Page} page @param {Schemas['ReplicaMap']} map */
function partitionsCard(page, map) {
  const only = page.get('partition');
  const rows = map.items.flatMap(({ topic, cells }) => (cells ?? []).map((partition) => ({ ...partition, topic })))
    .filter(({ partition }) => only === '' || String(partition) === only);
  const severity = (/** @type {Placed} */ row) => (row.leader === null ? Infinity : lagging(row).length + Number(row.under_replicated ?? false));
  return cardWith('Partitions', only !== '' && h('a.link', { href: page.href({ partition: null }) }, 'Show all'), localTable(page, rows, {
    label: 'Partitions',
    prefix: PREFIX,
    key: placeName,
    sort: '-state',
    columns: [
      { title: 'Partition', sort: 'name', by: placeName, cell: placeName },
      { title: 'State', sort: 'state', by: severity, cell: partitionState },
      { title: 'Leader', right: true, sort: 'leader', by: ({ leader }) => leader, cell: ({ leader }) => leader ?? '–' },
      { title: 'Replicas', wide: true, cell: (row) => [row.replicas.join(', '), row.leaving.length > 0 && h('span.dim', ` · leaving ${row.leaving.join(', ')}`), row.pinned && h('span.dim', ' · pinned')] },
      { title: 'Size', right: true, wide: true, sort: 'size', by: (row) => row.log_bytes, cell: (row) => bytes(row.error ? null : row.log_bytes) },
      { title: '', right: true, cell: (row) => menu('Actions', partitionActions(row, map.brokers), { label: `Actions for ${placeName(row)}` }) },
    ],
  }));
}

/** @param {Placed} row */
function partitionState(row) {
  const why = row.error && h('span.dim.wide', { title: shown(row.error) }, ` · ${shown(row.error.split(/[:;] /)[0] ?? '')}`);
  if (row.leader === null) return flag('bad', 'No leader');
  if (row.error) return h('div.wrap', flag('warn', 'Not available'), why);
  const behind = lagging(row);
  if (behind.length > 0) return flag('warn', `Behind on ${behind.join(', ')}`);
  if (row.under_replicated) return flag('warn', 'Short of a replica');
  return h('span.dim', isMoving(row) ? 'In sync, moving' : 'In sync');
}

/** @param {Page} page @param {Schemas['ReplicaMap']} map */
function topicsCard(page, map) {
  return cardWith('Topics', null, localTable(page, map.items, {
    label: 'Topics',
    prefix: PREFIX,
    key: ({ topic }) => topic,
    href: ({ topic }) => href(['replicas'], { topic }),
    columns: [
      { title: 'Topic', sort: 'topic', by: ({ topic }) => topic, cell: ({ topic }) => shown(topic) },
      { title: 'Partitions', right: true, sort: 'partitions', by: ({ partitions }) => partitions, cell: ({ partitions }) => count(partitions) },
      { title: 'State', cell: (topic) => (topicProblems(topic) ? flag(topic.leaderless > 0 ? 'bad' : 'warn', topicProblems(topic)) : h('span.dim', 'In sync')) },
      { title: 'Brokers', wide: true, cell: ({ brokers }) => brokers.map(({ broker }) => broker).join(', ') },
    ],
  }));
}
