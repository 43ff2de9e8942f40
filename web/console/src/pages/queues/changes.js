// The dialogs that create a queue, change its topics and what it keeps, move it and delete it.

import { go, href } from '../../kit/address.js';
import { api } from '../../kit/api.js';
import { change } from '../../kit/dialog.js';
import { h, redraw } from '../../kit/dom.js';
import { check, choice, field } from '../../kit/fields.js';
import { plural } from '../../kit/format.js';
import { flag } from '../../kit/layout.js';
import { commandLine } from '../../kit/shell.js';
import { loading } from '../../kit/states.js';
import { table } from '../../kit/table.js';
import { prose } from '../../kit/prose.js';
import { shown } from '../../kit/text.js';
import { withUnit } from '../../kit/units.js';
import { deletedText, leaveDeleted, undoOutlook } from '../deleted/undo.js';
import { targetField } from '../groups/changes.js';
import { resetRequest } from '../groups/reset.js';

/** @import { Schemas } from '../../kit/api.js' */
/** @import { Values } from '../../kit/dialog.js' */
/** @import { Deletion } from '../deleted/undo.js' */
/** @typedef {Schemas['Queue']} Queue */

/** The setting behind each field of a new queue. */
const KEYS = {
  dead: 'errors.deadletterqueue.topic.name',
  order: 'flowstone.order',
  start: 'share.auto.offset.reset',
  lock: 'share.record.lock.duration.ms',
  attempts: 'share.delivery.count.limit',
  hold: 'flowstone.hold.bytes',
};
const ERASURES = 'flowstone.deliver.erasures';
const TARGETS = [
  ['ago', 'Some time ago'],
  ['time', 'A date and time'],
  ['start', 'The oldest record: deliver everything again'],
  ['end', 'The end: skip everything unfinished'],
  ['offset', 'An offset'],
];
/** A plan lists this many partitions. */
const LISTED_MAX = 200;

/** @param {string} [text] */
const names = (text = '') => [...new Set(text.split(/[\s,]+/).filter(Boolean))];

export async function createQueue() {
  /** @param {Values} values */
  const settings = (values) => {
    /** @type {Values} */
    const amounts = { lock: withUnit('Lock time', values.lock ?? '', 's'), hold: holdOf(values, null) };
    return Object.entries(KEYS).map(([name, key]) => [key, amounts[name] ?? values[name]?.trim()]).filter(([, value]) => value);
  };
  const created = await change({
    title: 'Create queue',
    verb: 'Create',
    fields: () => [
      field('Name', 'name', { required: true }),
      field('Topics', 'topics', { required: true, hint: 'Separated by commas.' }),
      field('Topic for dead letters', 'dead', { hint: 'An existing topic. Without one, failed jobs stay in the queue.' }),
      h('div.row',
        choice('Order', 'order', [['', 'None'], ['key', 'By key']]),
        choice('Begin at', 'start', [['', 'The oldest record'], ['latest', 'The end']])),
      h('div.row',
        field('Lock time', 'lock', { placeholder: '30s' }),
        field('Attempts', 'attempts', { type: 'number', min: 1, placeholder: '5' })),
      holdField(null),
    ],
    command: (values) => commandLine('queue create', [values.name?.trim() || 'NAME'], {
      topic: names(values.topics),
      config: settings(values).map((setting) => setting.join('=')),
    }),
    run: (values) => api.post('/queues', {
      body: { name: values.name?.trim() ?? '', topics: names(values.topics), configs: Object.fromEntries(settings(values)) },
    }),
    done: ({ name, warnings }) => withWarnings(`Created ${shown(name)}`, warnings),
  });
  if (created) go(href(['queues', created.name]));
}

/** @param {Queue} described */
export function changeTopics({ queue: { name, topics } }) {
  const before = topics.map((topic) => topic.name);
  /** @param {Values} values */
  const difference = (values) => ({
    add_topics: names(values.topics).filter((topic) => !before.includes(topic)),
    remove_topics: before.filter((topic) => !names(values.topics).includes(topic)),
  });
  /** @param {Values} values @param {boolean} dryRun */
  const save = (values, dryRun) => api.patch('/queues/{queue}', { path: { queue: name }, query: { dry_run: dryRun }, body: difference(values) });
  return change({
    title: `Change the topics of ${name}`,
    verb: 'Change topics',
    fields: () => field('Topics', 'topics', { value: before.join(', '), hint: 'Separated by commas.' }),
    command: (values) => {
      const { add_topics: added, remove_topics: removed } = difference(values);
      return added.length + removed.length > 0 ? commandLine('queue alter', [name], { 'add-topic': added, 'remove-topic': removed }) : undefined;
    },
    plan: async (values) => save(values, true).then(() => difference(values)),
    showPlan: ({ add_topics: added, remove_topics: removed }) => [
      added.length > 0 && h('p', `The queue will also deliver ${shown(added.join(', '))}.`),
      removed.length > 0 && h('p', flag('warn', `It will forget what it has delivered of ${shown(removed.join(', '))}.`)),
    ],
    refuse: (plan) => plan.add_topics.length + plan.remove_topics.length === 0 && 'These are its topics already.',
    run: (values) => save(values, false),
    done: ({ warnings }) => withWarnings(`The topics of ${shown(name)} were changed`, warnings),
  });
}

/** The tab Settings lists these two keys only once they are set. @param {Queue} described */
export function changeKeeping({ queue: { name, hold_bytes: bound, holds_jobs: holdsJobs, configs } }) {
  const hold = holdsJobs ? bound : 0;
  const delivers = configs.some(({ key, value }) => key === ERASURES && value === 'true');
  /** @param {Values} values */
  const difference = (values) => {
    /** @type {[key: string, value: string][]} */
    const wanted = [[KEYS.hold, holdOf(values, hold)], [ERASURES, values.erasures ? 'true' : '']];
    return { set: wanted.filter(([, value]) => value), unset: wanted.filter(([, value]) => !value).map(([key]) => key) };
  };
  return change({
    title: `Holding and erasures of ${name}`,
    verb: 'Change settings',
    fields: () => [
      holdField(hold),
      check('Deliver erasures', 'erasures', { checked: delivers, hint: 'Workers get the tombstone of each erased key as a job.' }),
    ],
    command: (values) => {
      const { set, unset } = difference(values);
      return commandLine('queue alter', [name], { config: set.map((pair) => pair.join('=')), unset });
    },
    run: (values) => {
      const { set, unset } = difference(values);
      return api.patch('/queues/{queue}', { path: { queue: name }, body: { set: Object.fromEntries(set), unset } });
    },
    done: ({ warnings }) => withWarnings(`The settings of ${shown(name)} were changed`, warnings),
  });
}

/** The offsets of the preview are sent, so records that arrive meanwhile are not skipped. @param {Queue} described */
export function seekQueue({ queue: { name, topics } }) {
  const path = { queue: name };
  /** @param {Values} values */
  const request = (values) => {
    const { to = '', topics: chosen, partitions } = resetRequest(values);
    return { to, topics: chosen, partitions };
  };
  return change({
    title: `Seek queue ${name}`,
    verb: 'Seek',
    danger: true,
    intro: 'The queue forgets its open records. It skips unfinished records before the new offsets, and delivers all records from there on, also finished ones.',
    fields: ({ where }) => [
      choice('Continue at', 'where', TARGETS, { value: 'ago' }),
      targetField(where || 'ago'),
      h('div.row',
        choice('Topic', 'topic', [['', 'All'], ...topics.map((topic) => [topic.name, shown(topic.name)])]),
        field('Partitions', 'partitions', { placeholder: 'All' })),
      forceField(),
    ],
    command: (values) => {
      const { to, topics: topic, partitions: partition } = request(values);
      return commandLine('queue seek', [name], { to, topic, partition, force: Boolean(values.force) });
    },
    // People look at the plan before they decide to stop the workers.
    plan: async (values, signal) => api.post('/queues/{queue}/seek', { path, query: { dry_run: true, force: true }, body: request(values), signal }),
    showPlan: ({ items }) => [
      table(items.slice(0, LISTED_MAX), {
        label: 'New offsets',
        key: ({ topic, partition }) => `${topic}/${partition}`,
        columns: [
          { title: 'Partition', cell: ({ topic, partition }) => `${shown(topic)} / ${partition}` },
          { title: 'First unfinished', right: true, cell: ({ from }) => from ?? '–' },
          { title: 'New', right: true, cell: ({ from, to }) => (from !== null && to > from ? flag('warn', `${to}, skips records`) : to) },
        ],
      }),
      items.length > LISTED_MAX && h('p.dim', `And ${plural(items.length - LISTED_MAX, 'more partition')}.`),
    ],
    run: ({ force }, { items }) => api.post('/queues/{queue}/seek', {
      path,
      query: { force: Boolean(force) },
      body: { offsets: items.map(({ topic, partition, to }) => ({ topic, partition, offset: to })) },
    }).catch(explainWorkers),
    done: ({ items }) => `The queue was moved in ${plural(items.length, 'partition')}`,
  });
}

/** @param {Queue} described */
export async function deleteQueue({ queue: { name, queue_id: id } }) {
  const path = { queue: name };
  /** @type {Deletion | undefined} It does not depend on the form, so the dialog has no step for a preview. */
  let plan;
  api.delete('/queues/{queue}', { path, query: { dry_run: true, force: true } })
    .then((answer) => (plan = answer), () => (plan = { can_be_undone: null }))
    .finally(redraw);
  const deleted = await change({
    title: `Delete queue ${name}`,
    verb: 'Delete queue',
    danger: true,
    intro: 'Deletes its settings, and what it knows of finished and open records. No record is deleted. Retention keeps its unfinished jobs while it can come back.',
    fields: () => [plan ? h('p', undoOutlook('queue', plan)) : loading(), forceField()],
    confirm: name,
    command: ({ force }) => commandLine('queue delete', [name], { force: Boolean(force) }),
    run: ({ force }) => api.delete('/queues/{queue}', { path, query: { force: Boolean(force) } }).catch(explainWorkers),
    done: (deletion) => deletedText(name, deletion),
  });
  if (deleted) leaveDeleted('queue', name, id, deleted);
}

/** @param {number | null} bytes */
function holdField(bytes) {
  const hint = 'A size for each partition, such as 10GiB. Producers are refused beyond it. With 0, retention deletes unfinished jobs.';
  return field('Hold jobs up to', 'hold', { value: String(bytes ?? ''), placeholder: 'As much as the topic allows', hint });
}

/** The field begins with the present bound in bytes, which has no unit. @param {Values} values @param {number | null} bytes */
function holdOf({ hold = '' }, bytes) {
  return hold === String(bytes) ? hold : withUnit('Hold jobs up to', hold, 'GiB');
}

/** A result with warnings stays in its dialog. @param {string} text @param {string[]} [warnings] */
function withWarnings(text, warnings) {
  return warnings ? [h('p', `${text}.`), warnings.map((warning) => h('p.warn', prose(warning)))] : text;
}

function forceField() {
  return check('Even if it has workers', 'force', { hint: 'They lose the records that they have.' });
}

/** The API's message names a parameter, which the form has as a box. @param {Error & { code?: string }} error @returns {never} */
function explainWorkers(error) {
  throw error.code === 'GROUP_NOT_EMPTY' ? new Error('The queue has workers. Stop them first, or tick the box.') : error;
}
