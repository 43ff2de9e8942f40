// The dialogs that reset and delete a group.

import { go, href } from '../../kit/address.js';
import { ApiError, api } from '../../kit/api.js';
import { change } from '../../kit/dialog.js';
import { h } from '../../kit/dom.js';
import { choice, field } from '../../kit/fields.js';
import { count, plural, zone } from '../../kit/format.js';
import { flag, warning } from '../../kit/layout.js';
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
/** A deletion names this many deleted topics. */
const NAMED_MAX = 8;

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
export async function deleteGroup({ group, offsets }) {
  const deleted = await change({
    title: `Delete group ${group}`,
    verb: 'Delete group',
    danger: true,
    intro: `Its offsets in ${plural(offsets.length, 'partition')} are lost for good. A consumer that joins later starts as a new group does. No record is deleted.`,
    confirm: group,
    plan: (_, signal) => keptTopics(signal),
    showPlan: (kept) => kept && warning(`Its offsets in deleted topics are not shown, and would be lost too. These can still come back: ${kept}.`),
    // Such a group has nothing to delete but those offsets.
    refuse: (kept) => kept !== '' && offsets.length === 0
      && 'This group may hold the position that Undo brings back. Delete it once those topics are gone, or remove them on the page Deleted.',
    command: () => commandLine('group delete', [group]),
    run: () => api.delete('/groups/{group}', { path: { group } }),
    done: () => `Group ${shown(group)} was deleted`,
  });
  if (deleted) go(href(['groups']));
}

/** Names the deleted topics that can come back. The API does not tell which of them a group has read. @param {AbortSignal} signal */
async function keptTopics(signal) {
  try {
    const { items, total } = await api.get('/deleted/topics', { query: { limit: NAMED_MAX }, signal });
    return [...items.map(({ name }) => shown(name)), ...(total > items.length ? [`and ${count(total - items.length)} more`] : [])].join(', ');
  } catch (error) {
    if (error instanceof ApiError && error.code === 'UNSUPPORTED') return '';
    throw error;
  }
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
