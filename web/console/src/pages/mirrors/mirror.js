// The page of one mirror: its recovery point, what hinders it, its topics and its stopped partitions.

import { href } from '../../kit/address.js';
import { api, ApiError } from '../../kit/api.js';
import { filterBox } from '../../kit/controls.js';
import { h } from '../../kit/dom.js';
import { count, plural, time } from '../../kit/format.js';
import { card, cardWith, causes, facts, flag, header, updated } from '../../kit/layout.js';
import { empty, loaded } from '../../kit/states.js';
import { localTable } from '../../kit/table.js';
import { prose } from '../../kit/prose.js';
import { shown } from '../../kit/text.js';
import { causesOf, skipsOf, stateOf, syncedOf } from './words.js';

/** @import { Schemas } from '../../kit/api.js' */
/** @import { Page } from '../../kit/page.js' */
/** @typedef {Schemas['Mirror']} Mirror */
/** @typedef {Schemas['MirrorTopic']} Topic */

/** @param {Page} page @param {string} name */
export function mirrorPage(page, name) {
  const described = page.poll((signal) => api.get('/mirrors/{mirror}', { path: { mirror: name }, signal }), { key: () => '' });
  const parent = ['Mirrors', href(['mirrors'])];
  return () => {
    const { data, error } = described;
    if (error instanceof ApiError && error.status === 404) {
      return [header(name, { parent }), card(null, empty('No such mirror', h('a.link', { href: parent[1] }, 'Show all mirrors')))];
    }
    return [
      header(name, { parent, facts: data && plural(data.topics.length, 'topic') }, updated(described)),
      data && causes(causesOf(data)),
      data?.verdict && card('Choose a side', sides(data.verdict)),
      card('Mirror', loaded(described, details)),
      data && [partitionCard(page, data), cardWith('Topics', filterBox(page, { placeholder: 'Part of a name' }), topicTable(page, data))],
    ];
  };
}

/** @param {Mirror} mirror */
function details(mirror) {
  const { promoted, synced_at_ms: synced, reported_at_ms: reported, lag_offsets: lag } = mirror;
  const late = mirror.topics.filter(({ origin, partitions }) => origin.promoted_at_ms === null && partitions.some((it) => it.offsets_before_start));
  return facts([
    ['State', stateOf(mirror)],
    ['Synced at', synced === null ? 'Not yet' : [time(synced), !promoted && h('span.dim', ' · ', syncedOf(mirror))]],
    !promoted && ['Lag', lag === null ? 'Not known' : [plural(lag, 'offset'), h('span.dim', ' at the last report')]],
    ['Skipped', mirror.skipped_offsets > 0 ? [skipsOf(mirror), ' offsets, which the source deleted before they were copied'] : 'None'],
    late.length > 0 && ['Lack the first records of their sources', late.map(({ name }) => shown(name)).join(', ')],
    !promoted && ['Last report', reported === null ? 'None to the present controller' : time(reported)],
    ['Left out', leftOut(mirror)],
    ['Source cluster', h('span.m', shown(mirror.source_cluster_id))],
  ]);
}

/** Shows what each side has, and how to keep it. @param {NonNullable<Mirror['verdict']>} verdict */
function sides({ found_at_ms: found, only_standby: here, only_source: there, unknown, topics_ahead: ahead }) {
  /** @param {string[]} list */
  const lines = (list) => (list.length === 0 ? 'Nothing was found' : list.map((text) => h('div.wrap', prose(text))));
  const deletes = ahead.length > 0 ? ` It deletes ${ahead.join(', ')} here, to copy again from the start.` : '';
  return facts([
    ['Found at', time(found)],
    ['Only this standby has', lines(here)],
    ['Only the source has', lines(there)],
    unknown.length > 0 && ['Not compared', lines(unknown)],
    ['To keep the standby', lines(['`flowstone mirror choose FILE --keep standby` freezes the source, and then promotes the standby.'])],
    ['To keep the source', lines([`\`flowstone mirror choose FILE --keep source\` gives up what only the standby has.${deletes}`])],
  ]);
}

/** Lists what the source has and the mirror does not get. @param {Mirror} mirror */
function leftOut({ left_out: list }) {
  if (!list) return 'Not known';
  if (list.length === 0) return 'Nothing';
  return list.map(({ text }) => h('div.wrap', prose(text.replace(/^left out: /, ''))));
}

/** Lists the partitions that have stopped or skipped offsets. @param {Page} page @param {Mirror} mirror */
function partitionCard(page, { topics }) {
  const rows = topics.filter(({ origin }) => origin.promoted_at_ms === null)
    .flatMap(({ name, partitions }) => partitions.map((partition) => ({ ...partition, topic: name })))
    .filter((row) => row.stopped !== null || row.skipped_offsets > 0)
    .sort((a, b) => Number(a.stopped === null) - Number(b.stopped === null));
  return rows.length > 0 && card('Partitions that have stopped or skipped', localTable(page, rows, {
    label: 'Stopped partitions',
    prefix: 'stopped-',
    key: ({ topic, partition }) => `${topic}/${partition}`,
    columns: [
      {
        title: 'Partition',
        cell: ({ topic, partition }) => h('a.name', { href: href(['topics', topic], { partition }) }, `${shown(topic)}/${partition}`),
      },
      { title: 'Why it has stopped', cell: ({ stopped }) => h('div.wrap', stopped === null ? h('span.dim', 'Still copied') : prose(stopped)) },
      { title: 'Lag', right: true, wide: true, cell: (row) => count(row.lag_offsets) },
      { title: 'Skipped', right: true, wide: true, cell: skipsOf },
    ],
  }));
}

/** @param {Page} page @param {Mirror} mirror */
function topicTable(page, { topics }) {
  /** @param {Topic} topic */
  const lag = (topic) => (topic.origin.promoted_at_ms === null ? topic.lag_offsets : null);
  return localTable(page, topics, {
    label: 'Topics',
    sort: 'name',
    key: ({ name }) => name,
    href: ({ name }) => href(['topics', name]),
    columns: [
      { title: 'Topic', sort: 'name', by: ({ name }) => name, cell: ({ name }) => shown(name) },
      { title: 'Source topic', wide: true, cell: ({ origin }) => shown(origin.source_topic) },
      { title: 'State', cell: topicState },
      { title: 'Synced at', sort: 'synced', wide: true, by: (topic) => topic.synced_at_ms, cell: (topic) => time(topic.synced_at_ms) },
      { title: 'Partitions', right: true, wide: true, cell: (topic) => count(topic.partition_count) },
      { title: 'Lag', sort: 'lag', right: true, by: lag, cell: (topic) => count(lag(topic)) },
      { title: 'Skipped', right: true, wide: true, cell: skipsOf },
    ],
  });
}

/** @param {Topic} topic */
function topicState({ origin, partitions_stopped: stopped, left_behind: isBehind }) {
  if (origin.promoted_at_ms !== null) return 'Promoted';
  if (stopped > 0) return flag('bad', `${count(stopped)} stopped`);
  return isBehind ? flag('warn', 'Left behind') : 'Mirrored';
}
