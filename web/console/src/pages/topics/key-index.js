// The state of a topic's key index, for the tab Partitions.

import { api } from '../../kit/api.js';
import { h } from '../../kit/dom.js';
import { bytes, count, plural } from '../../kit/format.js';
import { card, flag } from '../../kit/layout.js';
import { loaded } from '../../kit/states.js';
import { localTable } from '../../kit/table.js';
import { prose } from '../../kit/prose.js';

/** @import { Schemas } from '../../kit/api.js' */
/** @import { Child } from '../../kit/dom.js' */
/** @import { Page } from '../../kit/page.js' */
/** @import { Polled } from '../../kit/poll.js' */
/** @import { Topic } from './heading.js' */

/** False also for a user who may not see the topic's settings. @param {Topic} topic */
export function hasKeyIndex({ configs }) {
  return configs.some(({ key, value }) => key === 'flowstone.key.index' && value === 'true');
}

/** Returns the view of the card. A topic without the index costs no request. @param {Page} page @returns {(topic: Topic) => Child} */
export function keyIndexCard(page) {
  /** @type {Polled<Schemas['KeyIndex'] | null> | undefined} */
  let polled;
  let isWanted = false;
  return (topic) => {
    isWanted = hasKeyIndex(topic);
    if (!isWanted) return null;
    const path = { topic: topic.name };
    polled ??= page.poll(async (signal) => (isWanted ? api.get('/topics/{topic}/index', { path, signal }) : null), { key: () => '' });
    return card('Key index', loaded({ ...polled, data: polled.data ?? undefined }, ({ replicas }) => indexTable(page, replicas)));
  };
}

/** Lists the leaders, and the followers that could not take over. @param {Page} page @param {Schemas['ReplicaIndex'][]} replicas */
function indexTable(page, replicas) {
  const misplaced = replicas.reduce((sum, index) => sum + (index.is_leader ? index.misplaced : 0), 0);
  return [
    misplaced > 0 && h('p.notice.is-warn', flag('warn'), h('span', h('b', `${plural(misplaced, 'record is', 'records are')} misplaced. `),
      'Reads by key do not find a record that has no key, or lies outside its key’s partition. ',
      'A filter such as key = ada searches all records instead.')),
    localTable(page, replicas.filter((index) => index.is_leader || !index.is_ready), {
      label: 'Key index',
      prefix: 'index-',
      key: ({ partition, broker }) => `${partition}/${broker}`,
      columns: [
        { title: 'Partition', cell: ({ partition }) => partition },
        { title: 'Replica', wide: true, cell: (index) => [`Broker ${index.broker}`, !index.is_leader && h('span.dim', ' follower')] },
        { title: 'State', cell: stateOf },
        { title: 'Entries', right: true, cell: ({ entries }) => count(entries) },
        { title: 'Size', right: true, wide: true, cell: (index) => bytes(index.disk_bytes + index.memory_bytes) },
      ],
    }),
  ];
}

/** @param {Schemas['ReplicaIndex']} index */
function stateOf({ is_ready: isReady, problem, indexed_to: reached, last_stable_offset: end }) {
  if (problem !== null) return h('div.wrap', flag('warn', prose(problem)));
  return isReady ? 'Ready' : flag('warn', `Being built, ${plural(Math.max(0, end - reached), 'offset')} left`);
}
