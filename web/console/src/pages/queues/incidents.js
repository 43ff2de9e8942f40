// The dialogs for an incident: pause a queue, change one job, and retry dead letters.

import { api } from '../../kit/api.js';
import { change } from '../../kit/dialog.js';
import { h } from '../../kit/dom.js';
import { choice, field } from '../../kit/fields.js';
import { count, plural } from '../../kit/format.js';
import { flag } from '../../kit/layout.js';
import { commandLine } from '../../kit/shell.js';
import { prose } from '../../kit/prose.js';
import { sentence, shown } from '../../kit/text.js';
import { sampleTable } from '../resend/sample.js';

/** @import { Schemas } from '../../kit/api.js' */
/** @import { Values } from '../../kit/dialog.js' */
/** @typedef {Schemas['QueueDefinition']} Queue */
/** @typedef {Schemas['JobChange']['action']} Action */

/** @type {Record<Action, { text: string, hint: string, done: string }>} */
const ACTIONS = {
  run_now: { text: 'Run it now', hint: 'Its delay or back-off ends.', done: 'The job is due now' },
  reject: { text: 'Make it a dead letter', hint: 'It can be retried later. A worker that has it loses its lock.', done: 'The job becomes a dead letter' },
  drop: { text: 'Drop it', hint: 'It never runs, and leaves no dead letter. A worker that has it loses its lock.', done: 'The job was dropped' },
};
/** A plan gives the reasons of this many refused letters. */
const REFUSALS_MAX = 3;
/** A filter may have 64 conditions. Each partition takes two, and half are left to the user. */
const PARTITIONS_PER_FILTER = 16;

/** @param {Queue} queue */
export function pauseOrResume({ name, is_paused: isPaused, holds_jobs: holdsJobs }) {
  const [verb, path] = [isPaused ? 'Resume' : 'Pause', { queue: name }];
  const retention = holdsJobs ? 'Producers are refused once the queue holds all that it may.' : 'Retention still deletes jobs that wait too long.';
  return change({
    title: `${verb} queue ${name}`,
    verb,
    intro: isPaused ? 'Its workers get jobs again.' : `Its workers finish the jobs that they have, and get no further ones. ${retention}`,
    command: () => commandLine(`queue ${verb.toLowerCase()}`, [name]),
    run: () => (isPaused ? api.post('/queues/{queue}/resume', { path }) : api.post('/queues/{queue}/pause', { path })),
    done: () => `Queue ${shown(name)} was ${isPaused ? 'resumed' : 'paused'}`,
  });
}

/** Without `job`, the form asks for one. @param {Queue} queue @param {{ topic: string, partition: number, offset: number, state: string }} [job] */
export function changeJob({ name, topics, dead_letter_topic: dead }, job) {
  const offered = /** @type {[Action, ...Action[]]} */ ([(!job || job.state === 'waiting') && 'run_now', dead !== null && 'reject', 'drop'].filter(Boolean));
  /** @param {Values} values */
  const actionOf = (values) => /** @type {Action} */ (values.action || offered[0]);
  /** @param {Values} values */
  const target = (values) => ({
    topic: job?.topic ?? values.topic,
    partition: job?.partition ?? Number(values.partition),
    offset: job?.offset ?? Number(values.offset),
    reason: (actionOf(values) === 'reject' && values.reason) || undefined,
  });
  return change({
    title: job ? `Change the job ${job.topic} / ${job.partition} @ ${job.offset}` : `Change a job of ${name}`,
    verb: 'Change job',
    danger: true,
    fields: (values) => [
      !job && h('div.row',
        choice('Topic', 'topic', topics.map((topic) => [topic.name, shown(topic.name)])),
        field('Partition', 'partition', { type: 'number', min: 0, required: true }),
        field('Offset', 'offset', { type: 'number', min: 0, max: Number.MAX_SAFE_INTEGER, required: true })),
      choice('Action', 'action', offered.map((action) => [action, ACTIONS[action].text]), { hint: ACTIONS[actionOf(values)].hint }),
      actionOf(values) === 'reject' && field('Reason', 'reason', { placeholder: 'rejected by an operator' }),
    ],
    command: (values) => (job || (values.partition && values.offset) ? commandLine(`queue ${actionOf(values).replace('_', '-')}`, [name], target(values)) : undefined),
    run: (values) => api.post('/queues/{queue}/job', { path: { queue: name }, body: { action: actionOf(values), ...target(values) } }),
    done: (_, values) => ACTIONS[actionOf(values)].done,
  });
}

/** Letters that arrive after the preview are not retried. @param {Queue} queue */
export function retryLetters({ name, dead_letter_topic: dead }) {
  return change({
    title: `Retry the dead letters of ${name}`,
    verb: 'Retry',
    intro: 'Their jobs return to this queue only, with all their attempts. Each letter is retried once, and stays in its topic.',
    fields: () => field('Filter', 'filter', { placeholder: 'All dead letters', hint: 'As in a search of their topic, such as a word of the reason.' }),
    command: ({ filter }) => commandLine('queue retry', [name], { filter }),
    plan: async ({ filter = '' }, signal) => {
      const filters = await untilNow(dead ?? '', filter, signal);
      return { ...await retry(name, filters, true, signal), filters };
    },
    showPlan: (plan) => [
      plan.retried > 0 && [h('p', `${plural(plan.retried, 'dead letter')} will be retried.`), sampleTable(plan.sample, 'First dead letters')],
      leftOut(plan),
    ],
    refuse: ({ retried }) => retried === 0 && 'There is nothing to retry.',
    run: (_, { filters }) => retry(name, filters, false),
    done: (result) => {
      const text = `Retried ${plural(result.retried, 'dead letter')}`;
      return result.refused === 0 ? text : [h('p', `${text}.`), leftOut(result)];
    },
  });
}

/**
 * Returns filters that together select what `filter` selects now, and no later record.
 * @param {string} topic @param {string} filter @param {AbortSignal} signal
 */
async function untilNow(topic, filter, signal) {
  const { partitions, items: [end] } = await api.get('/topics/{topic}/offsets', { path: { topic }, query: { at: ['end'] }, signal });
  const bounds = partitions.map((partition, at) => `partition = ${partition} and offset < ${end?.offsets[at]}`);
  const filters = [];
  while (bounds.length > 0) filters.push(`${filter.trim() && `(${filter}) and `}(${bounds.splice(0, PARTITIONS_PER_FILTER).join(' or ')})`);
  return filters;
}

/** Sums up one request for each filter. @param {string} queue @param {string[]} filters @param {boolean} dryRun @param {AbortSignal} [signal] */
async function retry(queue, filters, dryRun, signal) {
  const parts = [];
  for (const filter of filters) {
    parts.push(await api.post('/queues/{queue}/retry', { path: { queue }, query: { dry_run: dryRun }, body: { filter }, signal }));
  }
  return parts.reduce((sum, part) => ({
    ...sum,
    retried: sum.retried + part.retried,
    retried_before: sum.retried_before + part.retried_before,
    refused: sum.refused + part.refused,
    refusals: [...sum.refusals, ...part.refusals],
    warnings: [...new Set([...sum.warnings, ...part.warnings])],
    sample: sum.sample.length > 0 ? sum.sample : part.sample,
  }));
}

/** @param {Schemas['RetriedLetters']} result */
function leftOut({ retried_before: before, refused, refusals, warnings }) {
  return [
    before > 0 && h('p.dim', `Retried before, and left out: ${count(before)}.`),
    refused > 0 && h('p', flag('warn', `${plural(refused, 'dead letter')} cannot be retried`)),
    refusals.slice(0, REFUSALS_MAX).map(({ partition, offset, reason }) => h('p.dim', `Partition ${partition}, offset ${offset}: ${sentence(reason)}`)),
    warnings.map((warning) => h('p.warn', prose(warning))),
  ];
}
