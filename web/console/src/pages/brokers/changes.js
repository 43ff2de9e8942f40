// The dialogs that drain, replace and remove a broker.

import { go, href } from '../../kit/address.js';
import { api } from '../../kit/api.js';
import { change } from '../../kit/dialog.js';
import { h } from '../../kit/dom.js';
import { choice } from '../../kit/fields.js';
import { plural } from '../../kit/format.js';
import { refusal, session } from '../../kit/session.js';
import { commandLine } from '../../kit/shell.js';
import { shown } from '../../kit/text.js';
import { planView } from '../replicas/plan.js';
import { maintenanceActions } from './maintenance.js';

/** @import { Schemas } from '../../kit/api.js' */
/** @import { ButtonOptions } from '../../kit/controls.js' */
/** @typedef {Schemas['Broker']} Broker */

/**
 * Returns what can be done with a broker in its state.
 * @param {Broker} broker @param {Broker[]} brokers
 * @returns {[text: string, action: () => unknown, options: ButtonOptions][]}
 */
export function brokerActions(broker, brokers) {
  const forbidden = refusal(session().allowed, { operation: 'alter' });
  const isDead = broker.state === 'dead';
  const holds = Boolean(broker.replicas) && `${isDead ? 'Replace' : 'Drain'} it first: it has ${plural(broker.replicas, 'replica')}.`;
  const runs = !isDead && !broker.draining && 'Drain it first.';
  /** @type {ReturnType<typeof brokerActions>} */
  const actions = [
    ...maintenanceActions(broker, forbidden),
    broker.draining ? ['Stop draining…', () => undoDrain(broker), { disabled: forbidden }] : ['Drain…', () => drain(broker), { disabled: forbidden }],
    ['Decommission…', () => decommission(broker), { danger: true, disabled: forbidden ?? (holds || runs) }],
  ];
  return isDead ? [['Replace…', () => replace(broker, brokers), { disabled: forbidden }], ...actions] : actions;
}

/** @param {Broker} broker */
function drain({ id }) {
  const path = { broker: id };
  return change({
    title: `Drain broker ${id}`,
    verb: 'Drain broker',
    intro: 'Its replicas move to other brokers, and it gets no new ones. Clients continue to work.',
    command: () => commandLine('broker-admin drain', [id]),
    plan: (_, signal) => api.post('/brokers/{broker}/drain', { path, query: { dry_run: true }, signal }),
    showPlan: planView,
    run: () => api.post('/brokers/{broker}/drain', { path }),
    done: () => `Broker ${id} is being drained`,
  });
}

/** @param {Broker} broker */
function undoDrain({ id }) {
  return change({
    title: `Stop draining broker ${id}`,
    verb: 'Stop draining',
    intro: 'It accepts replicas again. Those that have moved stay where they are, until the autopilot or a rebalance moves some back.',
    command: () => commandLine('broker-admin drain', [id], { undo: true }),
    run: () => api.delete('/brokers/{broker}/drain', { path: { broker: id } }),
    done: () => `Broker ${id} accepts replicas again`,
  });
}

/** @param {Broker} broker @param {Broker[]} brokers */
function replace({ id }, brokers) {
  const path = { broker: id };
  const others = brokers.filter(({ state, draining }) => state === 'alive' && !draining).toSorted((a, b) => Number(a.replicas) - Number(b.replicas));
  const body = (/** @type {Record<string, string>} */ values) => ({ with: Number(values.with) });
  return change({
    title: `Replace broker ${id}`,
    verb: 'Replace broker',
    danger: true,
    intro: 'Only for a broker that is gone for good. Another one takes its replicas, and copies them from the remaining brokers.',
    fields: () => choice('Give its replicas to', 'with', others.map((other) => [String(other.id), `Broker ${other.id}, with ${plural(other.replicas, 'replica')}`]), {
      value: String(others[0]?.id ?? ''),
      required: true,
    }),
    command: (values) => commandLine('broker-admin replace', [id, body(values).with]),
    plan: (values, signal) => api.post('/brokers/{broker}/replace', { path, query: { dry_run: true }, body: body(values), signal }),
    showPlan: planView,
    run: (values) => api.post('/brokers/{broker}/replace', { path, body: body(values) }),
    done: (_, values) => `Broker ${values.with} takes over from broker ${id}`,
  });
}

/** @param {Broker} broker */
async function decommission({ id, address }) {
  const path = { broker: id };
  const removed = await change({
    title: `Decommission broker ${id}`,
    verb: 'Decommission',
    danger: true,
    confirm: String(id),
    command: () => commandLine('broker-admin decommission', [id]),
    plan: (_, signal) => api.delete('/brokers/{broker}', { path, query: { dry_run: true }, signal }),
    showPlan: () => [
      h('p', `The broker at ${shown(address)} leaves the cluster for good. It cannot return with its data directory.`),
      id === session().broker && h('p.warn', 'It serves this console. Continue at another broker afterwards.'),
    ],
    run: () => api.delete('/brokers/{broker}', { path }),
    done: () => `Broker ${id} was removed. You can stop its process now`,
  });
  if (removed) go(href(['brokers']));
}
