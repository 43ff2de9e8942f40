// The tab Partitions of a topic: the charts of its traffic, and where each partition is.

import { href } from '../../kit/address.js';
import { chart } from '../../kit/chart.js';
import { h } from '../../kit/dom.js';
import { bytes, compact, count, rate } from '../../kit/format.js';
import { axis, latestSum, points, pollHistory, rangePicker } from '../../kit/history.js';
import { bar, cardWith, flag } from '../../kit/layout.js';
import { loaded } from '../../kit/states.js';
import { localTable } from '../../kit/table.js';
import { keyIndexCard } from './key-index.js';
import { lossesCard } from './losses.js';

/** @import { Schemas } from '../../kit/api.js' */
/** @import { Child } from '../../kit/dom.js' */
/** @import { History } from '../../kit/history.js' */
/** @import { Page } from '../../kit/page.js' */
/** @import { Topic } from './heading.js' */

/** @param {number | null} amount */
const perSecond = (amount) => (amount === null ? compact(amount) : `${compact(amount)}/s`);
const CHARTS = [
  { title: 'Written', series: 'bytes_in', format: rate },
  { title: 'Read', series: 'bytes_out', format: rate },
  { title: 'Records written', series: 'records_in', format: perSecond },
  { title: 'Records read', series: 'records_out', format: perSecond },
];

/**
 * @param {Page} page
 * @param {string} name
 * @returns {(topic: Topic) => Child}
 */
export function partitionsTab(page, name) {
  const history = pollHistory(page, { topic: [name] });
  const keyIndex = keyIndexCard(page);
  return (topic) => [
    lossesCard(topic),
    h('div.row', h('h2', 'Traffic'), h('span.end', rangePicker(page, history.data))),
    loaded(history, (data) => charts(page, name, data), { need: { operation: 'describe', topic: name } }),
    cardWith('Partitions', h('a.link', { href: href(['replicas'], { topic: name }) }, 'Move replicas or leaders'),
      partitionTable(page, topic)),
    keyIndex(topic),
  ];
}

/** @param {Page} page @param {string} name @param {History} history */
function charts(page, name, history) {
  return h('div.charts', CHARTS.map(({ title, series, format }) => {
    const values = points(history, name, series);
    const scale = format === rate ? 'bytes' : undefined;
    return chart({
      title, value: format(latestSum(history, values)), series: [{ points: values }], format, scale, ...axis(page, history),
    });
  }));
}

/** @param {Page} page @param {Topic} topic */
function partitionTable(page, { name, partitions }) {
  const largest = Math.max(1, ...partitions.map((partition) => partition.log_bytes));
  const isArchived = partitions.some((partition) => partition.local_start !== null);
  /** The figures of a partition that cannot serve are old. @param {(partition: Schemas['Partition']) => Child} cell */
  const known = (cell) => (/** @type {Schemas['Partition']} */ partition) => (partition.error === null ? cell(partition) : count(null));
  return localTable(page, partitions, {
    label: 'Partitions',
    sort: 'partition',
    key: ({ partition }) => partition,
    href: ({ partition }) => href(['topics', name], { partition }),
    columns: [
      { title: 'Partition', sort: 'partition', by: ({ partition }) => partition, cell: ({ partition }) => partition },
      { title: 'Leader', sort: 'leader', by: ({ leader }) => leader, cell: leaderCell },
      { title: 'Replicas', wide: true, cell: replicasCell },
      { title: 'First offset', right: true, wide: true, cell: known((partition) => partition.log_start) },
      { title: 'Next offset', right: true, wide: true, cell: known((partition) => partition.high_watermark) },
      {
        title: 'Records', right: true, sort: 'records', by: ({ records }) => records,
        cell: known(({ records }) => count(records)),
      },
      {
        title: 'Size', right: true, sort: 'size', by: (partition) => partition.log_bytes,
        cell: known((partition) => bytes(partition.log_bytes)),
      },
      isArchived && { title: 'On disk from', right: true, wide: true, cell: known((partition) => partition.local_start ?? count(null)) },
      isArchived && { title: 'Archived', right: true, wide: true, cell: known((partition) => bytes(partition.archived_bytes)) },
      { title: 'Of the largest', wide: true, cell: known((partition) => bar(partition.log_bytes / largest)) },
    ],
  });
}

/** @param {Schemas['Partition']} partition */
function leaderCell({ leader, error }) {
  if (leader === null) return flag('bad', 'None');
  const link = h('a', { href: href(['brokers', leader]) }, `Broker ${leader}`);
  return error === null ? link : flag('bad', ['Last known: ', link]);
}

/** @param {Schemas['Partition']} partition */
function replicasCell({ replicas, in_sync: inSync, leaving, error, under_replicated: isShort }) {
  const lacking = (/** @type {number} */ broker) => (isShort === false ? [broker, h('span.dim', ' joining')] : flag('warn', `${broker} behind`));
  return replicas.map((broker, at) => [
    at > 0 && ', ',
    error !== null || inSync.includes(broker) ? broker : lacking(broker),
    leaving.includes(broker) && h('span.dim', ' leaving'),
  ]);
}
