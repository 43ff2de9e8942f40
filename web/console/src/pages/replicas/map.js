// The map of replicas: a row for each broker, and a cell for each partition or, in a large cluster, each topic.

import { go, href } from '../../kit/address.js';
import { api } from '../../kit/api.js';
import { h, styles } from '../../kit/dom.js';
import { count, plural } from '../../kit/format.js';
import { cardWith } from '../../kit/layout.js';
import { empty, loaded } from '../../kit/states.js';
import { shown } from '../../kit/text.js';
import { lagging, partitionCell, topicCell } from './cells.js';

/** @import { Schemas } from '../../kit/api.js' */
/** @import { Child } from '../../kit/dom.js' */
/** @import { Page } from '../../kit/page.js' */
/** @import { Polled } from '../../kit/poll.js' */
/** @import { Cell } from './cells.js' */
/** @typedef {{ cells: Cell[], title: string, link: string }} Stack The cells of one partition or topic. */

await styles(new URL('map.css', import.meta.url));

/** A map that shares its page shows this many topics, the worst first. */
const SMALL_MAP_TOPICS = 40;
/** Stacks are drawn in blocks of this many, and a line of the map breaks between blocks. */
const BLOCK = 16;
/** @type {[Cell, string][]} The first three are always in the legend. */
const LEGEND = [
  ['leader', 'Leader'],
  ['synced', 'In sync'],
  ['behind', 'Behind'],
  ['joining', 'Joining'],
  ['leaving', 'Leaving'],
  ['down', 'Broker down'],
  ['unavailable', 'Not available'],
  ['leaderless', 'No leader'],
];

/** @type {WeakMap<Schemas['ReplicaMap'], { down: string, legend: Child, view: Child }>} Thousands of cells are described once for each answer. */
const drawn = new WeakMap();

/** @param {Page} page @param {number} [broker] Only partitions with a replica on this broker. */
export function pollSmallMap(page, broker) {
  return page.poll((signal) => api.get('/cluster/replicas', { query: { broker, sort: '-problems', limit: SMALL_MAP_TOPICS }, signal }), { key: () => '' });
}

/** @param {Polled<Schemas['ReplicaMap']>} polled @param {Schemas['Broker'][]} brokers @param {Child} [link] */
export function mapCard(polled, brokers, link) {
  const down = brokers.filter(({ state }) => state === 'dead').map(({ id }) => id);
  const map = polled.data;
  if (map && drawn.get(map)?.down !== String(down)) drawn.set(map, { down: String(down), ...draw(map, down) });
  const { legend, view } = (map && drawn.get(map)) ?? {};
  return cardWith('Replicas', [legend, link], loaded(polled, () => view, { need: { operation: 'describe' } }));
}

/** Says in a few words what is wrong with a topic's replicas, if anything. @param {Schemas['TopicReplicas']} topic */
export function topicProblems({ leaderless, under_replicated: lacking }) {
  return [leaderless > 0 && `${count(leaderless)} without a leader`, lacking > 0 && `${count(lacking)} short of a replica`].filter(Boolean).join(', ');
}

/** @param {Schemas['ReplicaMap']} map @param {number[]} down */
function draw(map, down) {
  if (map.items.length === 0) return { legend: null, view: empty('No replicas to show') };
  const rows = map.brokers.map((id) => ({ id, isDown: down.includes(id) }));
  const sections = map.by === 'topic'
    ? [{ topic: undefined, stacks: map.items.map((topic) => topicStack(topic, rows)) }]
    : map.items.map((topic) => ({ topic, stacks: (topic.cells ?? []).map((partition) => partitionStack(topic.topic, partition, rows)) }));
  const used = new Set(sections.flatMap(({ stacks }) => stacks.flatMap(({ cells }) => cells)));
  // Every block has the brokers' names. They lie on top of each other at the left edge, so each line shows them once.
  const names = h('div.names', { 'aria-hidden': true }, rows.map(({ id, isDown }) => h('span', { class: isDown && 'bad' }, `Broker ${id}`)));
  const note = [
    map.by === 'topic' && `There are ${plural(map.partitions, 'partition')}, so a cell stands for a whole topic.`,
    map.total > map.items.length && `${count(map.items.length)} of ${plural(map.total, 'topic')} are shown, the worst first.`,
  ].filter(Boolean).join(' ');
  return {
    legend: h('span.row.dim.key', LEGEND.filter(([cell], index) => index < 3 || used.has(cell)).map(([cell, text]) => h('span', h('i.cell', { class: cell }), text))),
    view: [
      h('div.map', sections.map(({ topic, stacks }) => blocks(stacks).map((block, index, all) => (
        h('div.block', { key: `${topic?.topic}/${index}`, class: index === all.length - 1 && 'last' },
          topic && h('div.title', index === 0 && h('a.name', { href: href(['replicas'], { topic: topic.topic }), title: shown(topic.topic) }, shown(topic.topic))),
          names,
          h('div.stacks', { role: 'img', 'aria-label': summary(topic, block) }, block.map(({ cells, title, link }) => (
            h('span.stack', { title, onclick: () => go(link) }, cells.map((cell) => h('i.cell', { class: cell })))
          ))))
      )))),
      note && h('p.pad.dim', note),
    ],
  };
}

/** @param {Stack[]} stacks */
function blocks(stacks) {
  return Array.from({ length: Math.ceil(stacks.length / BLOCK) }, (_, index) => stacks.slice(index * BLOCK, (index + 1) * BLOCK));
}

/** @param {Schemas['TopicReplicas'] | undefined} topic @param {Stack[]} block */
function summary(topic, block) {
  const ailing = block.filter(({ cells }) => cells.some((cell) => ['behind', 'down', 'unavailable', 'leaderless'].includes(cell)));
  return `${plural(block.length, topic ? 'partition' : 'topic')}, ${count(ailing.length)} with a problem`;
}

/** @param {string} topic @param {Schemas['Partition']} partition @param {{ id: number, isDown: boolean }[]} rows @returns {Stack} */
function partitionStack(topic, partition, rows) {
  const behind = lagging(partition);
  const state = partition.leader === null ? 'no leader' : partition.error ? 'not available' : `led by broker ${partition.leader}${behind.length > 0 ? `, behind on ${behind.join(', ')}` : ''}`;
  return {
    cells: rows.map(({ id, isDown }) => partitionCell(partition, id, isDown)),
    title: `${shown(topic)} / ${partition.partition}: ${state}`,
    link: href(['replicas'], { topic, partition: partition.partition }),
  };
}

/** @param {Schemas['TopicReplicas']} topic @param {{ id: number, isDown: boolean }[]} rows @returns {Stack} */
function topicStack(topic, rows) {
  return {
    cells: rows.map(({ id, isDown }) => topicCell(topic, id, isDown)),
    title: [`${shown(topic.topic)}: ${plural(topic.partitions, 'partition')}`, topicProblems(topic)].filter(Boolean).join(', '),
    link: href(['replicas'], { topic: topic.topic }),
  };
}
