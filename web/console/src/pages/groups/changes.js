// The dialogs that reset and delete a group, and remove its members or its offsets in a topic.

import { go, href } from '../../kit/address.js';
import { api } from '../../kit/api.js';
import { change } from '../../kit/dialog.js';
import { h } from '../../kit/dom.js';
import { choice, field } from '../../kit/fields.js';
import { count, plural, zone } from '../../kit/format.js';
import { flag } from '../../kit/layout.js';
import { commandLine } from '../../kit/shell.js';
import { table } from '../../kit/table.js';
import { prose } from '../../kit/prose.js';
import { shown } from '../../kit/text.js';
import { sampleTable } from '../resend/sample.js';
import { resetCommand, resetEffect, resetRequest } from './reset.js';

/** @import { Schemas } from '../../kit/api.js' */

const TARGETS = [
  ['ago', 'Some time ago'],
  ['time', 'A date and time'],
  ['start', 'The oldest record: read everything again'],
  ['end', 'The end: skip everything unread'],
  ['last', 'The last records of each partition'],
  ['skip', 'Further on: skip the next records'],
  ['back', 'Further back: read some records again'],
  ['offset', 'An offset'],
  ['group', 'The offsets of another group'],
];
/** A plan lists this many partitions, those with the largest change. */
const LISTED_MAX = 200;

/**
 * Resets a group. The offsets of the preview are sent, so records that arrive meanwhile are not skipped.
 * @param {Schemas['Group']} group @param {Schemas['GroupOffset']} [only] The one partition to reset.
 */
export function resetGroup({ group, offsets }, only) {
  const path = { group };
  const topics = [...new Set(offsets.map(({ topic }) => topic))];
  const first = only?.lag && only.offset !== null ? 'skip' : 'ago';
  return change({
    title: `Reset the offsets of ${group}`,
    verb: 'Reset offsets',
    danger: true,
    fields: ({ where }) => [
      choice('Continue at', 'where', TARGETS, { value: first }),
      targetField(where || first),
      h('div.row',
        topics.length > 0
          ? choice('Topic', 'topic', [['', where === 'group' ? 'All that the other has read' : 'All that it has read'], ...topics.map((topic) => [topic, shown(topic)])], { value: only?.topic ?? '' })
          : field('Topic', 'topic', { required: where !== 'group' }),
        field('Partitions', 'partitions', { value: only ? String(only.partition) : '', placeholder: 'All' })),
    ],
    command: (values) => resetCommand(group, resetRequest(values)),
    plan: async (values, signal) => api.post('/groups/{group}/reset', { path, query: { dry_run: true }, body: resetRequest(values), signal }),
    showPlan: preview,
    refuse: ({ members }) => members.length > 0 && `The group still has ${plural(members.length, 'member')}. Stop its consumers, then preview again.`,
    run: (_, { items }) => api.post('/groups/{group}/reset', {
      path,
      body: { offsets: items.map(({ topic, partition, to }) => ({ topic, partition, offset: to })) },
    }),
    done: ({ items }) => `The offsets of ${plural(items.length, 'partition')} were reset`,
  });
}

/** @param {Schemas['Group']} group */
export async function deleteGroup({ group, offsets, offsets_in_deleted_topics: kept = [] }) {
  const topics = [...new Set(kept.map(({ topic }) => shown(topic)))].join(', ');
  const also = topics && ` So is its position in ${topics}, which Undo would bring back.`;
  const deleted = await change({
    title: `Delete group ${group}`,
    verb: 'Delete group',
    danger: true,
    intro: `Its offsets in ${plural(offsets.length, 'partition')} are lost for good.${also} A consumer that joins later starts as a new group does. No record is deleted.`,
    confirm: group,
    command: () => commandLine('group delete', [group]),
    run: () => api.delete('/groups/{group}', { path: { group } }),
    done: () => `Group ${shown(group)} was deleted`,
  });
  if (deleted) go(href(['groups']));
}

/** @param {Schemas['Group']} group @param {Schemas['GroupMember']} member */
export function removeMember({ group }, { member_id: id, instance_id: instance }) {
  return change({
    title: `Remove ${shown(instance || id)} from ${group}`,
    verb: 'Remove member',
    danger: true,
    intro: 'Its partitions go to the other members at once. If it still runs, it joins again, and records that it has not committed are read twice.',
    command: () => commandLine('group remove-member', [group, instance || id]),
    run: () => api.delete('/groups/{group}/members', { path: { group }, query: { member: id } }),
    done: () => 'The member was removed',
  });
}

/** @param {Schemas['Group']} group */
export function deleteOffsets({ group, offsets }) {
  const topics = [...new Set(offsets.filter(({ offset }) => offset !== null).map(({ topic }) => topic))];
  return change({
    title: `Delete offsets of ${group}`,
    verb: 'Delete offsets',
    danger: true,
    intro: 'The group loses its position in one topic for good. No member may read that topic. No record is deleted.',
    fields: () => [choice('Topic', 'topic', topics.map((topic) => [topic, shown(topic)]))],
    confirm: group,
    command: ({ topic }) => commandLine('group delete', [group], { topic }),
    run: ({ topic = '' }) => api.delete('/groups/{group}/offsets/{topic}', { path: { group, topic } }),
    done: () => 'The offsets were deleted',
  });
}

/** The field that a choice of `Continue at` needs. @param {string} where */
export function targetField(where) {
  const fields = {
    ago: () => field('How long ago', 'amount', { value: '1h', hint: 'Such as 30m, 1h or 2d.' }),
    time: () => field(`Time, ${zone()}`, 'moment', { type: 'datetime-local', step: 1, required: true }),
    last: () => field('Records', 'amount', { value: '100', inputmode: 'numeric' }),
    skip: () => field('Records', 'amount', { value: '1', inputmode: 'numeric', hint: 'In each partition. 1 skips the next record. Markers and aborted records do not count.' }),
    back: () => field('Records', 'amount', { value: '1', inputmode: 'numeric', hint: 'In each partition. Markers and aborted records do not count.' }),
    offset: () => field('Offset', 'amount', { inputmode: 'numeric' }),
    group: () => field('Other group', 'other', { required: true }),
  };
  const draw = new Map(Object.entries(fields)).get(where);
  return draw && h('div', { key: where }, draw());
}

/** @param {Schemas['ResetPlan']} plan */
function preview({ items: changes, skipped = [], notes = [] }) {
  const { skips, text } = resetEffect(changes);
  const listed = changes.length > LISTED_MAX
    ? changes.toSorted((a, b) => Math.abs(Number(b.records)) - Math.abs(Number(a.records))).slice(0, LISTED_MAX)
    : changes;
  return [
    h('p', h('b', skips ? flag('warn', text) : text)),
    skipped.length > 0 && sampleTable(skipped, 'Skipped records'),
    notes.map((note) => h('p.notice.is-warn', flag('warn'), h('span', prose(note)))),
    table(listed, {
      label: 'New offsets',
      key: ({ topic, partition }) => `${topic}/${partition}`,
      columns: [
        { title: 'Partition', cell: ({ topic, partition }) => `${shown(topic)} / ${partition}` },
        { title: 'Now', right: true, wide: true, cell: ({ from }) => from ?? '–' },
        { title: 'New', right: true, cell: ({ to }) => to },
        { title: 'Records', right: true, cell: ({ records }) => (records ? `${count(Math.abs(Number(records)))} ${records > 0 ? 'skipped' : 'again'}` : h('span.dim', 'No change')) },
      ],
    }),
    listed.length < changes.length && h('p.dim', `And ${plural(changes.length - listed.length, 'partition')} with smaller changes.`),
  ];
}
