// The dialogs that create a topic, add partitions to it, trim it and delete it.

import { go, href } from '../../kit/address.js';
import { api } from '../../kit/api.js';
import { change } from '../../kit/dialog.js';
import { h } from '../../kit/dom.js';
import { area, choice, field } from '../../kit/fields.js';
import { count, plural, zone } from '../../kit/format.js';
import { commandLine } from '../../kit/shell.js';
import { table } from '../../kit/table.js';
import { shown } from '../../kit/text.js';
import { withUnit } from '../../kit/units.js';
import { deletedText, leaveDeleted, undoOutlook } from '../deleted/undo.js';
import { positionAt } from '../records/selection.js';
import { fromInput } from '../records/time-input.js';

/** @import { Schemas } from '../../kit/api.js' */
/** @import { Values } from '../../kit/dialog.js' */
/** @import { Topic } from './heading.js' */

const POLICIES = [
  ['', 'The cluster’s default'],
  ['delete', 'Delete old records'],
  ['compact', 'Keep the last record of each key'],
  ['compact,delete', 'Both'],
];
const TRIMS = [['time', 'Records before a time'], ['offset', 'Records before an offset'], ['end', 'All records']];

export async function createTopic() {
  const number = { type: 'number', min: 1, placeholder: 'Default' };
  const created = await change({
    title: 'Create topic',
    verb: 'Create',
    fields: () => [
      field('Name', 'name', { required: true, hint: 'Letters, digits, dots, underscores and hyphens.' }),
      h('div.row', field('Partitions', 'partitions', number), field('Replicas', 'replicas', number)),
      h('div.row', choice('Cleanup', 'policy', POLICIES),
        field('Keep records for', 'retention', { placeholder: 'Default, or such as 7d' })),
      area('More settings', 'settings', { rows: 2, placeholder: 'key=value, one on each line' }),
    ],
    command: (values) => commandLine('topic create', [values.name?.trim() || 'NAME'], {
      partitions: values.partitions,
      replicas: values.replicas,
      config: settingsOf(values).map((setting) => setting.join('=')),
    }),
    run: (values) => api.post('/topics', {
      body: {
        name: values.name?.trim() ?? '',
        partitions: Number(values.partitions) || undefined,
        replication_factor: Number(values.replicas) || undefined,
        configs: Object.fromEntries(settingsOf(values)),
      },
    }),
    done: (topic) => `Created ${shown(topic.name)}`,
  });
  if (created) go(href(['topics', created.name]));
}

/** @param {Topic} topic */
export function addPartitions({ name, topic_id: id, partitions: { length } }) {
  return change({
    title: `Add partitions to ${name}`,
    verb: 'Add partitions',
    intro: `It has ${plural(length, 'partition')}. Partitions cannot be removed again. New records of a key may go to another `
      + 'partition than its old ones, so readers can get them out of order.',
    fields: () => field('Partitions in total', 'partitions',
      { type: 'number', min: length + 1, value: length + 1, required: true }),
    command: ({ partitions }) => commandLine('topic alter', [name], { partitions }),
    run: async ({ partitions }) => {
      await checkIsSame(name, id);
      return api.patch('/topics/{topic}', { path: { topic: name }, body: { partitions: Number(partitions) } });
    },
    done: (_, { partitions }) => `${shown(name)} has ${plural(Number(partitions), 'partition')}`,
  });
}

/** The change removes exactly the offsets of its preview, even if records have arrived since. @param {Topic} topic */
export function trimTopic({ name, topic_id: id, partitions }) {
  const path = { topic: name };
  const choices = [['all', 'All partitions'], ...partitions.map(({ partition }) => [`${partition}`, `${partition}`])];
  /** @param {Values} values */
  const position = ({ kind, time = '', offset = '' }) => {
    if (kind === 'time') return positionAt(fromInput(time));
    return kind === 'offset' ? offset.trim() : 'end';
  };
  /** @param {Schemas['Trimmed']} trimmed */
  const changed = (trimmed) => trimmed.items.filter((item) => item.to > item.from);
  /** @param {Schemas['Trimmed']} trimmed */
  const removed = (trimmed) => plural(changed(trimmed).reduce((sum, item) => sum + item.to - item.from, 0), 'record');
  return change({
    title: `Trim ${name}`,
    verb: 'Remove records',
    danger: true,
    confirm: name,
    intro: 'Removes the oldest records for good. A group that has not read them skips them.',
    fields: ({ kind }) => [
      h('div.row', choice('Remove', 'kind', TRIMS), choice('Partition', 'partition', choices)),
      kind === 'time' && field(`Time, ${zone()}`, 'time', { type: 'datetime-local', step: 1, required: true }),
      kind === 'offset' && field('First offset that stays', 'offset', { inputmode: 'numeric', required: true }),
    ],
    plan: (values, signal) => {
      const body = { to: position(values), partitions: values.partition === 'all' ? undefined : [Number(values.partition)] };
      return api.post('/topics/{topic}/trim', { path, query: { dry_run: true }, body, signal });
    },
    showPlan: (plan) => changed(plan).length > 0 && [
      h('p', h('b', `Removes up to ${removed(plan)}.`)),
      table(changed(plan), {
        label: 'Records to remove',
        key: (item) => item.partition,
        columns: [
          { title: 'Partition', cell: (item) => item.partition },
          { title: 'First offset now', right: true, cell: (item) => item.from },
          { title: 'Afterwards', right: true, cell: (item) => item.to },
          { title: 'Records', right: true, cell: (item) => count(item.to - item.from) },
        ],
      }),
    ],
    refuse: (plan) => changed(plan).length === 0 && 'There are no such records.',
    command: (values) => commandLine('topic trim', [name, values.partition ?? 'all', position(values)]),
    run: async (_, plan) => {
      await checkIsSame(name, id);
      const offsets = changed(plan).map(({ partition, to }) => ({ partition, offset: to }));
      return api.post('/topics/{topic}/trim', { path, body: { offsets } });
    },
    done: (trimmed) => `Removed up to ${removed(trimmed)}`,
  });
}

/** @param {Topic} topic */
export async function deleteTopic({ name, topic_id: id }) {
  const path = { topic: name };
  const deleted = await change({
    title: `Delete ${name}`,
    verb: 'Delete topic',
    danger: true,
    confirm: name,
    plan: (_, signal) => Promise.all([
      api.delete('/topics/{topic}', { path, query: { dry_run: true }, signal }),
      api.get('/groups', { query: { topic: name, limit: 1 }, signal }).catch(() => undefined),
    ]),
    showPlan: ([plan, groups]) => [
      h('p',
        `Deletes ${plural(plan.partitions, 'partition')} with ${plan.records === null ? 'all records' : plural(plan.records, 'record')}. `,
        groups && groups.total > 0 && h('b', `${plural(groups.total, 'group reads', 'groups read')} this topic.`)),
      h('p', undoOutlook('topic', plan)),
    ],
    command: () => commandLine('topic delete', [name]),
    run: async (_, [plan]) => {
      await checkIsSame(name, id);
      // The deletion is final only if the dialog has said so.
      return api.delete('/topics/{topic}', { path, query: { now: plan.can_be_undone === false || undefined } });
    },
    done: (deletion) => deletedText(name, deletion),
  });
  if (deleted) leaveDeleted('topic', name, deleted.topic_id, deleted);
}

/** The API takes only a name, and the page may be seconds old. @param {string} topic @param {string} id */
async function checkIsSame(topic, id) {
  const now = await api.get('/topics/{topic}', { path: { topic } });
  if (now.topic_id !== id) throw new Error(`The topic ${shown(topic)} was deleted and created again. Nothing was changed.`);
}

/** @param {Values} values */
function settingsOf({ policy = '', retention = '', settings = '' }) {
  const more = settings.split('\n').filter((line) => line.trim()).map((line) => {
    const [, key, value] = /^(.*?)=(.*)$/.exec(line) ?? [];
    if (key === undefined || value === undefined) throw new Error(`The setting “${line}” has no value. Write key=value.`);
    return [key.trim(), value.trim()];
  });
  return [...[['cleanup.policy', policy], ['retention.ms', withUnit('Keep records for', retention, 'd')]].filter(([, value]) => value), ...more];
}
