// The page of one queue: its header, and the tabs Jobs and Settings.

import { href } from '../../kit/address.js';
import { ApiError, api } from '../../kit/api.js';
import { button, filterBox, menu } from '../../kit/controls.js';
import { h } from '../../kit/dom.js';
import { bytes, count, plural } from '../../kit/format.js';
import { pollHistory, rangePicker } from '../../kit/history.js';
import { card, causes, facts, header, tabs, updated } from '../../kit/layout.js';
import { refusal } from '../../kit/session.js';
import { commandLine } from '../../kit/shell.js';
import { denied, empty, loaded } from '../../kit/states.js';
import { undoOffer } from '../deleted/undo.js';
import { settingsTable } from '../settings/table.js';
import { changeKeeping, changeTopics, deleteQueue, seekQueue } from './changes.js';
import { charts } from './charts.js';
import { changeJob, pauseOrResume, retryLetters } from './incidents.js';
import { openJobs, partitions, topicLink, workers } from './tables.js';
import { ageOf, fullPartitions, lagOf, lagParts, queueCauses, stateOf } from './words.js';

/** @import { Schemas } from '../../kit/api.js' */
/** @import { Page } from '../../kit/page.js' */
/** @typedef {Schemas['Queue']} Queue */

/** This many of each partition's oldest open records are loaded. */
const OPEN_LISTED = 50;

/** @param {Page} page @param {string} name */
export function queuePage(page, name) {
  const showsSettings = page.path[1] === 'settings';
  const query = { open: showsSettings ? 0 : OPEN_LISTED };
  const described = page.poll((signal) => api.get('/queues/{queue}', { path: { queue: name }, query, signal }), { key: () => '' });
  const history = showsSettings ? undefined : pollHistory(page, { queue: [name] });
  const parent = ['Queues', href(['queues'])];
  const need = { operation: 'describe', group: name };

  return () => {
    const { data, error } = described;
    if (error instanceof ApiError && error.status === 404) {
      return [header(name, { parent }), undoOffer(page, 'queue', name), card(null, empty('There is no such queue', 'It was deleted, or never created.'))];
    }
    if (!data) return [header(name, { parent }), card(null, loaded(described, () => null, { need }))];
    const summary = [plural(data.figures.partitions, 'partition'), data.queue.is_ordered && 'ordered by key'].filter(Boolean).join(' · ');
    return [
      header(name, { parent, facts: summary }, updated(described), history && rangePicker(page, history.data), actions(data)),
      tabs('Queue', [['Jobs', href(['queues', name]), !showsSettings], ['Settings', href(['queues', name, 'settings']), showsSettings]]),
      loaded(described, () => [
        causes(queueCauses(data)),
        showsSettings ? settings(page, data.queue) : [
          overview(data),
          history && loaded(history, (past) => charts(page, past, data)),
          openJobs(page, data),
          partitions(page, data),
          workers(page, data),
        ],
      ], { need }),
    ];
  };
}

/** @param {Queue} described */
function actions(described) {
  const { queue } = described;
  /** @param {string} operation */
  const needs = (operation) => ({ disabled: refusal(queue.allowed, { operation, group: queue.name }) });
  return [
    button(queue.is_paused ? 'Resume…' : 'Pause…', () => pauseOrResume(queue), { ...needs('alter-configs'), main: queue.is_paused }),
    queue.dead_letter_topic !== null && button('Retry dead letters…', () => retryLetters(queue), needs('read')),
    menu('Change', [
      ['One job…', () => changeJob(queue), needs('read')],
      ['Topics…', () => changeTopics(described), needs('alter-configs')],
      ['Holding and erasures…', () => changeKeeping(described), needs('alter-configs')],
      ['Seek…', () => seekQueue(described), needs('read')],
      ['Delete…', () => deleteQueue(described), { ...needs('delete'), danger: true }],
    ]),
  ];
}

/** @param {Queue} described */
function overview(described) {
  const { queue, figures, partitions: all, dead_letters: letters } = described;
  const { lag, open } = figures;
  const { dead_letter_topic: dead, hidden_topics: hidden, hold_bytes: hold } = queue;
  const held = all.map(({ progress }) => progress?.held_bytes ?? null);
  const fullest = held.includes(null) ? null : Math.max(0, ...held.map(Number));
  const bound = hold === null ? 'beyond the retention' : `of ${bytes(hold)}`;
  const dropsFailed = queue.configs.some(({ key, value }) => key === 'flowstone.drop.failed' && value === 'true');
  const topics = [...queue.topics.map(({ name }) => topicLink(name)), ...(hidden ? [`${plural(hidden, 'topic')} that you may not see`] : [])];
  return card(null, h('div.pad', facts([
    ['State', stateOf(figures, queue, fullPartitions(described).length > 0)],
    ['Lag', [lagOf(figures), figures.known_lag > 0 && h('span.dim', ' unfinished')]],
    ['Of these', lag !== null && open ? lagParts(lag, open) || h('span.dim', 'None') : '–'],
    ['Oldest', ageOf(figures)],
    ['Topics', topics.map((topic, index) => [index > 0 && ', ', topic])],
    ['Dead letters', dead === null ? `None: failed jobs ${dropsFailed ? 'are dropped' : 'stay in the queue'}` : [
      letters === null ? 'An unknown number' : count(letters), ' in ', topicLink(dead), Boolean(letters) && h('span.dim', ', including any that were retried'),
    ]],
    ['Held', queue.holds_jobs ? `${bytes(fullest)} ${bound} in the fullest partition` : h('span.dim', 'Nothing: retention does not wait for this queue')],
  ])));
}

/** @param {Page} page @param {Schemas['QueueDefinition']} queue */
function settings(page, { name, allowed, configs }) {
  const need = { operation: 'describe-configs', group: name };
  return refusal(allowed, need) ? card(null, denied(need)) : [
    h('div.row', filterBox(page, { placeholder: 'Part of a name or of its description' })),
    card(null, settingsTable(page, configs, {
      source: 'topic',
      kind: 'Queue',
      refusal: refusal(allowed, { operation: 'alter-configs', group: name }),
      save: (body, dryRun) => api.patch('/queues/{queue}', { path: { queue: name }, query: { dry_run: dryRun }, body }),
      command: ({ set = {}, unset }) => commandLine('queue alter', [name], { config: Object.entries(set).map((pair) => pair.join('=')), unset }),
    })),
  ];
}
