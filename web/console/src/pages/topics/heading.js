// What all tabs of a topic share: its description, its header and the row of tabs.

import { go, href } from '../../kit/address.js';
import { api, ApiError } from '../../kit/api.js';
import { button, menu } from '../../kit/controls.js';
import { closeDialogs, dialog } from '../../kit/dialog.js';
import { h } from '../../kit/dom.js';
import { bytes, compact, duration, plural } from '../../kit/format.js';
import { card, causes, header, tabs } from '../../kit/layout.js';
import { refusal } from '../../kit/session.js';
import { empty, failure, loaded } from '../../kit/states.js';
import { prose } from '../../kit/prose.js';
import { sentence, shown } from '../../kit/text.js';
import { undoOffer } from '../deleted/undo.js';
import { queuesLine } from '../queues/of-topic.js';
import { subjectsLine } from '../schemas/of-topic.js';
import { addPartitions, deleteTopic, trimTopic } from './changes.js';
import { hasKeyIndex } from './key-index.js';
import { lossNotice } from './losses.js';
import { placementFact, placementNotice, pollPlacement } from './placement.js';
import { protectedReason, protectionItem, protectionNotice, undeletableReason } from './protection.js';
import { freezeTopic, isWritable, liveMirror, readOnlyNotice } from './writers.js';

/** @import { Schemas } from '../../kit/api.js' */
/** @import { Child } from '../../kit/dom.js' */
/** @import { Page } from '../../kit/page.js' */
/** @import { Polled } from '../../kit/poll.js' */
/** @import { Placement } from './placement.js' */

/** @typedef {Schemas['Topic']} Topic */

/** @type {[segment: string, title: string][]} */
const TABS = [
  ['', 'Records'],
  ['partitions', 'Partitions'],
  ['groups', 'Groups'],
  ['clients', 'Clients'],
  ['settings', 'Settings'],
  ['permissions', 'Permissions'],
];

/** @param {Page} page @param {string} topic @param {() => void} [replaced] Called when another topic has taken the name. */
export function pollTopic(page, topic, replaced) {
  /** @type {string | undefined} */
  let id;
  return page.poll(async (signal) => {
    const described = await api.get('/topics/{topic}', { path: { topic }, signal });
    if (id !== undefined && id !== described.topic_id) {
      closeDialogs();
      dialog('Another topic has this name now', (close) => h('div.form',
        h('p', `The topic ${shown(topic)} was deleted and created again. The page shows the new one.`),
        h('div.row.buttons', button('Close', close, { main: true }))));
      replaced?.();
    }
    id = described.topic_id;
    return described;
  }, { key: () => '' });
}

/**
 * @param {Page} page
 * @param {Polled<Topic>} described
 * @param {(topic: Topic) => Child} view The content of the tab.
 * @param {{action?: (topic: Topic) => Child, changed?: () => void}} [options] The tab's main button, and what it does
 *   after the user has changed the topic.
 */
export function topicPage(page, described, view, { action, changed } = {}) {
  const [name = '', tab = ''] = page.path;
  const { data: topic, error } = described;
  const parent = ['Topics', href(['topics'])];
  const status = error instanceof ApiError ? error.status : 0;
  if (error && status === 404) {
    const list = h('a', { href: href(['topics']) }, 'Show all topics');
    return [header(name, { parent }), undoOffer(page, 'topic', name), card(null, empty('No such topic', [prose(error.message), ' ', list]))];
  }
  if (!topic || status === 403) {
    const need = { operation: tab ? 'describe' : 'read', topic: name };
    return [header(name, { parent }), card(null, loaded(described, () => null, { need }))];
  }
  const placement = pollPlacement(page, topic)?.data;
  return [
    header(name, { parent, facts: factsOf(topic, placement) }, !topic.internal && changeMenu(topic, changed), action?.(topic)),
    tabs('Topic', TABS.map(([segment, title]) => (
      [title, href(['topics', name, ...(segment ? [segment] : [])]), segment === tab]))),
    // The record browser reports a lost connection itself.
    error && tab && failure(error, 'The page shows older data.'),
    causes(troubles(topic, tab)),
    lossNotice(topic, tab),
    placementNotice(topic, placement),
    readOnlyNotice(topic),
    // The record browser needs the space, and the header says it too.
    tab !== '' && protectionNotice(topic),
    subjectsLine(page, topic),
    queuesLine(page, topic),
    view(topic),
  ];
}

/** @param {Topic} topic @param {Placement | undefined} placement */
function factsOf(topic, placement) {
  const { partitions, configs } = topic;
  /** @param {'records' | 'log_bytes'} figure */
  const sum = (figure) => partitions.reduce((total, partition) => total + partition[figure], 0);
  /** @param {string} key */
  const setting = (key) => configs.find((config) => config.key === key)?.value ?? '';
  const isKnown = partitions.every((partition) => partition.error === null);
  const [policy, retention, records] = [setting('cleanup.policy'), Number(setting('retention.ms')), sum('records')];
  return [
    plural(partitions.length, 'partition'),
    isKnown && (records < 1000 ? plural(records, 'record') : `${compact(records)} records`),
    isKnown && records > 0 && bytes(sum('log_bytes')),
    policy.includes('compact') && 'compacted',
    policy.includes('delete') && (retention < 0 ? 'no age limit' : `kept ${duration(retention)}`),
    hasKeyIndex(topic) && 'key index',
    topic.protected && 'protected',
    placementFact(placement),
    topic.mirror && !liveMirror(topic) && 'promoted mirror',
  ].filter(Boolean).join(' · ');
}

/** @param {Topic} topic @param {() => void} [changed] */
function changeMenu(topic, changed) {
  /** @param {string} operation @param {string | false} [obstacle] What refuses a user who has the permission. */
  const needs = (operation, obstacle) => ({ disabled: refusal(topic.allowed, { operation, topic: topic.name }) ?? obstacle });
  const isFixed = (hasKeyIndex(topic) || !isWritable(topic)) && 'A mirror, a frozen topic and a topic with the key index take no more partitions.';
  return menu('Change', [
    ['Add partitions…', async () => (await addPartitions(topic)) && changed?.(), isFixed ? { disabled: isFixed } : needs('alter')],
    isWritable(topic) && ['Freeze…', () => freezeTopic(topic), needs('alter')],
    protectionItem(topic),
    ['Trim…', async () => (await trimTopic(topic)) && changed?.(), needs('delete', protectedReason(topic))],
    ['Erase keys…', () => go(href(['erasures'], { topics: topic.name })), needs('delete')],
    ['Delete…', () => deleteTopic(topic), { ...needs('delete', undeletableReason(topic)), danger: true }],
  ]);
}

/**
 * @param {Topic} topic
 * @param {string} tab
 * @returns {Parameters<typeof causes>[0]}
 */
function troubles({ name, partitions }, tab) {
  const failed = partitions.filter((partition) => partition.error !== null);
  const [first] = failed;
  return !first ? [] : [{
    level: 'bad',
    title: `${failed.length > 1 ? plural(failed.length, 'partition') : `Partition ${first.partition}`} cannot be read or written.`,
    text: sentence(first.error ?? ''),
    action: tab === 'partitions' ? undefined : ['Show partitions', href(['topics', name, 'partitions'])],
  }];
}
