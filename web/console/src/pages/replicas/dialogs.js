// The dialogs that move or unpin a partition, change its leader, and rebalance the cluster.

import { api } from '../../kit/api.js';
import { button } from '../../kit/controls.js';
import { change } from '../../kit/dialog.js';
import { h } from '../../kit/dom.js';
import { check, choice, field } from '../../kit/fields.js';
import { plural } from '../../kit/format.js';
import { warning } from '../../kit/layout.js';
import { refusal, session } from '../../kit/session.js';
import { commandLine } from '../../kit/shell.js';
import { placeName, planView } from './plan.js';

/** @import { Schemas } from '../../kit/api.js' */
/** @import { MenuItem } from '../../kit/controls.js' */
/** @typedef {Schemas['Partition'] & { topic: string }} Placed */

/** Returns why the user may not move replicas, if so. */
export function mayNotMove() {
  return refusal(session().allowed, { operation: 'alter' });
}

/** Returns the menu of a partition. @param {Placed} placed @param {number[]} brokers The ids of all brokers. @returns {MenuItem[]} */
export function partitionActions(placed, brokers) {
  const forbidden = mayNotMove();
  const noSuccessor = (placed.leader === null || successors(placed).length === 0) && 'It needs a leader, and another replica that is in sync.';
  return [
    ['Move…', () => move(placed, brokers), { disabled: forbidden }],
    ['Change leader…', () => transferLeader(placed), { disabled: forbidden ?? noSuccessor }],
    ['Unpin…', () => unpin(placed), { disabled: forbidden ?? (!placed.pinned && 'It is not pinned.') }],
  ];
}

export function rebalanceButton() {
  return button('Rebalance…', rebalance, { disabled: mayNotMove() });
}

/** @param {Schemas['TopicPartition']} place */
export function cancelMove({ topic, partition }) {
  return change({
    title: `Cancel the move of ${topic} / ${partition}`,
    verb: 'Cancel the move',
    intro: 'The partition stays on the brokers that had it. What was copied so far is dropped.',
    command: () => commandLine('partition cancel-move', [topic, partition]),
    run: () => api.delete('/moves/{topic}/{partition}', { path: { topic, partition } }),
    done: () => `${placeName({ topic, partition })} stays where it was`,
  });
}

/** @param {Placed} placed @param {number[]} all */
function move(placed, all) {
  const { topic, partition, replicas } = placed;
  const body = (/** @type {Record<string, string>} */ { brokers = '' }) => {
    if (!/^\s*\d+([\s,]+\d+)*[\s,]*$/.test(brokers)) throw new Error('Write the ids of brokers, such as 1, 2, 3.');
    return { topic, partition, brokers: brokers.split(/[\s,]+/).filter(Boolean).map(Number) };
  };
  const cuts = (/** @type {Schemas['Plan']} */ { moves }) => moves.filter(({ from, to }) => to.length < from.length);
  return change({
    title: `Move ${topic} / ${partition}`,
    verb: 'Move partition',
    intro: 'This pins the partition: until you unpin it, the autopilot moves it only off a dead broker or a faulty disk.',
    fields: () => field('Brokers', 'brokers', {
      value: replicas.join(', '),
      hint: `One for each replica, the preferred leader first. The cluster has ${all.join(', ')}.`,
    }),
    command: (values, /** @type {Schemas['Plan'] | undefined} */ plan) => (
      commandLine('partition move', [topic, partition], { to: body(values).brokers.join(','), yes: plan && cuts(plan).length > 0 })),
    plan: async (values, signal) => api.post('/moves', { query: { dry_run: true }, body: body(values), signal }),
    showPlan: (plan) => [planView(plan), cuts(plan).map(({ from, to }) => warning(
      h('b', `This cuts the replicas from ${from.length} to ${to.length}. `),
      to.length < 3 ? 'The partition then stops if one of its brokers fails' : 'The partition then survives fewer failures',
      to.length === 1 ? ', and its records are lost with that disk.' : '.'))],
    confirm: (plan) => (cuts(plan).length > 0 ? topic : undefined),
    run: (values, plan) => api.post('/moves', { body: { ...body(values), accept_fewer_replicas: cuts(plan).length > 0 } }),
    done: () => `${placeName(placed)} is moving`,
  });
}

/** @param {Placed} placed */
function unpin({ topic, partition }) {
  return change({
    title: `Unpin ${topic} / ${partition}`,
    verb: 'Unpin',
    intro: 'The autopilot may then move it, to balance load and disks.',
    command: () => commandLine('partition move', [topic, partition], { unpin: true }),
    run: () => api.delete('/topics/{topic}/pins', { path: { topic }, query: { partition } }),
    done: () => `${placeName({ topic, partition })} is not pinned any more`,
  });
}

/** @param {Placed} placed */
function successors({ in_sync: inSync, leader }) {
  return inSync.filter((id) => id !== leader);
}

/** @param {Placed} placed */
function transferLeader(placed) {
  const { topic, partition, leader, replicas: [preferred] } = placed;
  const ids = successors(placed);
  return change({
    title: `Change the leader of ${topic} / ${partition}`,
    verb: 'Change leader',
    intro: `Broker ${leader} leads it now. No data moves, and clients follow by themselves.`,
    fields: () => choice('New leader', 'to', ids.map((id) => [String(id), `Broker ${id}`]), {
      value: String(ids.find((id) => id === preferred) ?? ids[0]),
      hint: `Broker ${preferred} is the preferred leader. To change that, move the partition and name another broker first.`,
    }),
    command: ({ to }) => commandLine('partition transfer-leader', [topic, partition], { to }),
    run: ({ to }) => api.post('/leaders', { body: { topic, partition, to: Number(to) } }),
    done: (_, { to }) => `Broker ${to} leads ${placeName(placed)}`,
  });
}

function rebalance() {
  const leadersOnly = (/** @type {Record<string, string>} */ values) => Boolean(values.leaders);
  return change({
    title: 'Rebalance the cluster',
    verb: 'Rebalance',
    intro: 'Spreads replicas and leaders over the brokers now, by their sizes and loads. One round begins up to 100 moves.',
    fields: () => check('Only leaders: move no data', 'leaders'),
    command: (values) => commandLine('partition rebalance', [], { 'leaders-only': leadersOnly(values) }),
    plan: (values, signal) => api.post('/cluster/rebalance', { query: { dry_run: true, leaders_only: leadersOnly(values) }, signal }),
    showPlan: planView,
    refuse: (plan) => plan.moves.length + plan.leader_transfers === 0 && 'The cluster is balanced already, apart from moves under way and from brokers that are down, degraded, full or in maintenance.',
    run: (values) => api.post('/cluster/rebalance', { query: { leaders_only: leadersOnly(values) } }),
    done: (plan) => `Rebalancing: ${plural(plan.moves.length, 'move')} and ${plural(plan.leader_transfers, 'new leader')}`,
  });
}
