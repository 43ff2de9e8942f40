// The page of one group: why it lags, its history, its partitions and its members.

import { href } from '../../kit/address.js';
import { ApiError, api } from '../../kit/api.js';
import { chart } from '../../kit/chart.js';
import { button } from '../../kit/controls.js';
import { h } from '../../kit/dom.js';
import { ago, compact, count, duration, plural } from '../../kit/format.js';
import { axis, points, pollHistory, rangePicker } from '../../kit/history.js';
import { bar, card, cardWith, causes, header } from '../../kit/layout.js';
import { refusal } from '../../kit/session.js';
import { empty, loaded } from '../../kit/states.js';
import { localTable } from '../../kit/table.js';
import { shown } from '../../kit/text.js';
import { deleteGroup, deleteOffsets, removeMember, resetGroup } from './changes.js';
import { courseOf } from './load.js';
import { isTrouble, outlook, standing } from './outlook.js';
import { outlookMark } from './table.js';
import { diagnosis, lagTime, memberName, oldestUnread, recordLink } from './words.js';

/** @import { Schemas } from '../../kit/api.js' */
/** @import { Page } from '../../kit/page.js' */
/** @import { Outlook } from './outlook.js' */
/** @typedef {Schemas['Group']} Group */

/** @param {Page} page @param {string} name */
export function groupPage(page, name) {
  const described = page.poll((signal) => api.get('/groups/{group}', { path: { group: name }, signal }), { key: () => '' });
  const history = pollHistory(page, { group: [name] });
  // The points of a day are too far apart for an outlook.
  const showsDay = () => page.get('range') === '24h';
  const hour = page.poll(async (signal) => (showsDay() ? api.get('/history', { query: { group: [name] }, signal }) : undefined));
  const parent = ['Groups', href(['groups'])];

  return () => {
    if (described.error instanceof ApiError && described.error.status === 404) {
      return [header(name, { parent }), card(null, empty('There is no such group', 'It was deleted, or its offsets have expired.'))];
    }
    const group = described.data;
    const need = /** @type {const} */ ({ operation: 'describe', group: name });
    if (!group) return [header(name, { parent }), card(null, loaded(described, () => null, { need }))];
    const ahead = outlook(standing(group), courseOf((showsDay() ? hour : history).data, name));
    return [
      header(name, { parent, facts: `${plural(group.members.length, 'member')} · ${plural(group.offsets.length, 'partition')}` },
        rangePicker(page, history.data), actions(group)),
      loaded(described, () => [
        causes(diagnosis(group, ahead)),
        loaded(history, (data) => charts(page, data, group, ahead)),
        partitions(page, group),
        inDeletedTopics(page, group),
        members(page, group),
      ], { need }),
    ];
  };
}

/** @param {Group} group */
function actions(group) {
  const hasMembers = group.members.length > 0 && 'A group with members cannot be deleted. Stop its consumers first.';
  return [
    button('Reset offsets…', () => resetGroup(group), { disabled: mayNotReset(group) }),
    group.offsets.some(({ offset }) => offset !== null)
      && button('Forget a topic…', () => deleteOffsets(group), { disabled: refusal(group.allowed, { operation: 'delete', group: group.group }) }),
    button('Delete…', () => deleteGroup(group), {
      danger: true,
      disabled: refusal(group.allowed, { operation: 'delete', group: group.group }) ?? hasMembers,
    }),
  ];
}

/** @param {Group} group */
function mayNotReset({ allowed, group }) {
  return refusal(allowed, { operation: 'read', group });
}

/** @param {Page} page @param {Schemas['History']} history @param {Group} group @param {Outlook} ahead */
function charts(page, history, group, ahead) {
  const now = standing(group);
  const times = axis(page, history);
  const tone = isTrouble(ahead) ? 'warn' : 'accent';
  const series = (/** @type {string} */ name, factor = 1) => points(history, group.group, name, factor);
  return h('div.charts',
    chart({ ...times, title: 'Lag in time', value: lagTime(now), unit: h('span', { class: isTrouble(ahead) && 'wide' }, '\u2002', outlookMark(ahead)), format: duration, scale: 'time', series: [{ points: series('lag_seconds', 1000), tone }] }),
    chart({ ...times, title: 'Lag in records', value: count(now.lag), unit: 'unread', format: compact, series: [{ points: series('lag'), tone }] }),
    chart({
      ...times,
      title: 'Read',
      value: compact(ahead.read),
      unit: ['records/s', ahead.written !== undefined && h('span.wide', `, of ${compact(ahead.written)} written`)],
      format: compact,
      series: [{ points: series('records_read') }],
    }));
}

/** @param {Page} page @param {Group} group */
function partitions(page, group) {
  const place = (/** @type {Schemas['TopicPartition']} */ { topic, partition }) => `${topic}/${partition}`;
  const owners = new Map(group.members.flatMap((member) => member.owned.map((owned) => [place(owned), member])));
  const largest = group.offsets.reduce((most, { lag, subscribed }) => Math.max(most, subscribed ? Number(lag) : 0), 1);
  const oldest = oldestUnread(group.offsets);
  return cardWith('Partitions', oldest && h('a.link', { href: recordLink(oldest) }, 'Oldest unread record'), localTable(page, group.offsets, {
    label: 'Partitions',
    key: place,
    sort: 'partition',
    empty: empty('No offsets to show', 'They appear with the first commit. Topics that you may not describe are left out.'),
    columns: [
      { title: 'Partition', sort: 'partition', by: place, cell: ({ topic, partition }) => [h('a.link', { href: href(['topics', topic]) }, shown(topic)), ` / ${partition}`] },
      { title: 'Lag', right: true, sort: 'seconds', by: (row) => row.lag_seconds, cell: (row) => (row.subscribed ? lagTime(row) : h('span.dim', 'Not subscribed')) },
      { title: 'Records', right: true, sort: 'lag', by: (row) => row.lag, cell: ({ lag, subscribed }) => subscribed && count(lag) },
      { title: 'Share', wide: true, cell: ({ lag, subscribed }) => subscribed && lag !== null && bar(Number(lag) / largest) },
      { title: 'Next offset', right: true, wide: true, cell: (row) => (row.lag ? h('a.link', { href: recordLink(row), title: 'Show the first unread record' }, row.offset ?? 'start') : row.offset ?? '–') },
      { title: 'End', right: true, wide: true, cell: ({ end }) => end ?? '–' },
      { title: 'Committed', wide: true, sort: 'committed', by: (row) => row.committed_at, cell: (row) => h('span.dim', ago(row.committed_at)) },
      group.members.length > 0 && {
        title: 'Member',
        wide: true,
        cell: (row) => {
          const owner = owners.get(place(row));
          return owner ? [memberName(owner), ' ', h('span.dim', shown(owner.host))] : h('span.dim', 'None');
        },
      },
      { title: '', right: true, cell: (row) => button('Reset…', () => resetGroup(group, row), { label: `Reset ${shown(place(row))}`, disabled: mayNotReset(group) }) },
    ],
  }));
}

/** @param {Page} page @param {Group} group */
function inDeletedTopics(page, { offsets_in_deleted_topics: kept }) {
  return kept && cardWith('Offsets in deleted topics', h('span.dim.wide', 'They count again once the topic is back'), localTable(page, kept, {
    label: 'Offsets in deleted topics',
    prefix: 'deleted_',
    key: ({ topic, partition, committed_at: at }) => `${topic}/${partition}/${at}`,
    columns: [
      { title: 'Partition', cell: ({ topic, partition }) => `${shown(topic)} / ${partition}` },
      { title: 'Next offset', right: true, cell: ({ offset }) => offset },
      { title: 'Committed', wide: true, cell: (row) => h('span.dim', ago(row.committed_at)) },
    ],
  }));
}

/** @param {Page} page @param {Group} group */
function members(page, group) {
  const lags = new Map(group.offsets.map(({ topic, partition, lag }) => [`${topic}/${partition}`, lag]));
  const lagOf = (/** @type {Schemas['GroupMember']} */ { owned }) => {
    const own = owned.map(({ topic, partition }) => lags.get(`${topic}/${partition}`) ?? null);
    return own.includes(null) ? null : own.map(Number).reduce((sum, lag) => sum + lag, 0);
  };
  const note = [group.assignor && `Assignor ${shown(group.assignor)}`, `Coordinated by broker ${group.coordinator}`].filter(Boolean).join(' · ');
  return cardWith('Members', h('span.dim.wide', note), localTable(page, group.members, {
    label: 'Members',
    prefix: 'members_',
    key: (member) => member.member_id,
    empty: h('p.pad.dim', 'No consumer is in this group now.'),
    columns: [
      { title: 'Member', sort: 'name', by: memberName, cell: (member) => h('b', memberName(member)) },
      { title: 'Host', sort: 'host', by: (member) => member.host, cell: ({ host }) => shown(host) },
      group.members.some((member) => member.protocol) && { title: 'Protocol', cell: ({ protocol }) => shown(protocol ?? '') },
      { title: 'Reads', wide: true, cell: ({ owned }) => partitionList(owned) || h('span.dim', 'Nothing') },
      { title: 'Unread', right: true, sort: 'lag', by: lagOf, cell: (member) => count(lagOf(member)) },
      { title: 'Id', wide: true, cell: (member) => h('span.m.dim', shown(member.member_id)) },
      { title: '', right: true, cell: (member) => button('Remove…', () => removeMember(group, member), { label: `Remove ${shown(member.member_id)}`, disabled: mayNotReset(group) }) },
    ],
  }));
}

/** orders 0, 1 · bills 4 @param {Schemas['TopicPartition'][]} places */
function partitionList(places) {
  const byTopic = Map.groupBy(places, ({ topic }) => topic);
  return [...byTopic].map(([topic, own]) => `${shown(topic)} ${own.map(({ partition }) => partition).join(', ')}`).join(' · ');
}
