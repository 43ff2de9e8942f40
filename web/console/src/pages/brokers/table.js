// The columns of a table of brokers.

import { href } from '../../kit/address.js';
import { h } from '../../kit/dom.js';
import { count, duration, percent, rate } from '../../kit/format.js';
import { bar, flag } from '../../kit/layout.js';
import { shown } from '../../kit/text.js';
import { DISK_WARNING, diskUse } from './health.js';
import { inMaintenance } from './maintenance.js';

/** @import { Schemas } from '../../kit/api.js' */
/** @import { Column } from '../../kit/table.js' */
/** @typedef {Schemas['Broker']} Broker */

/** What every table of brokers has in common. */
export const BROKER_ROWS = {
  label: 'Brokers',
  key: (/** @type {Broker} */ { id }) => id,
  href: (/** @type {Broker} */ { id }) => href(['brokers', id]),
};

/** @param {Schemas['Health']} health @param {boolean} isStale Whether a later request for the health has failed. */
export function brokerColumns(health, isStale) {
  return /** @satisfies {Record<string, Column<Broker>>} */ ({
    name: { title: 'Broker', sort: 'id', by: ({ id }) => id, cell: ({ id, address }) => [id, ' ', h('span.dim.wide', shown(address))] },
    state: { title: 'State', cell: (broker) => brokerState(broker, health, isStale) },
    replicas: { title: 'Replicas', right: true, wide: true, sort: 'replicas', by: (broker) => broker.replicas, cell: (broker) => count(broker.replicas) },
    leaders: { title: 'Leads', right: true, sort: 'leaders', by: (broker) => broker.leaders, cell: (broker) => count(broker.leaders) },
    written: { title: 'Written', right: true, wide: true, sort: 'in', by: ({ rates }) => rates.bytes_in, cell: ({ rates }) => rate(rates.bytes_in) },
    read: { title: 'Read', right: true, wide: true, sort: 'out', by: ({ rates }) => rates.bytes_out, cell: ({ rates }) => rate(rates.bytes_out) },
    disk: { title: 'Disk', sort: 'disk', by: diskUse, cell: disk },
  });
}

/** @param {Broker} broker @param {Schemas['Health']} health @param {boolean} isStale */
export function brokerState(broker, health, isStale) {
  if (isStale || broker.state === 'unknown') return h('span.dim', 'Unknown');
  const maintenance = Boolean(broker.maintenance_until_ms) && [' · ', inMaintenance(broker)];
  if (broker.state === 'dead') {
    return [flag('bad', ['Down', broker.silent_ms !== null && h('span.wide', ` for ${duration(Math.round(broker.silent_ms / 1000) * 1000)}`)]), maintenance];
  }
  const cause = health.causes.find((it) => it.broker === broker.id);
  const state = cause
    ? flag('warn', cause.remedy.startsWith('wait') ? 'Catching up' : cause.what.endsWith('are behind') ? 'Behind' : 'Needs attention')
    : !broker.draining ? 'Ready' : broker.replicas ? 'Draining' : 'Drained';
  return [state, maintenance, broker.controller && h('span.dim.wide', ' · controller')];
}

/** @param {Broker} broker */
export function disk(broker) {
  const use = diskUse(broker);
  return use === undefined ? '–' : bar(use, percent(use), use >= DISK_WARNING ? 'warn' : undefined);
}

/** Names the version of the brokers, or all versions during an upgrade. @param {Broker[]} brokers */
export function versions(brokers) {
  const all = [...new Set(brokers.map(({ version }) => shown(version)).filter(Boolean))];
  return all.length > 0 && `${all.length > 1 ? 'Versions' : 'Version'} ${all.join(', ')}`;
}
