// Shows, begins and ends the maintenance of a broker.

import { api } from '../../kit/api.js';
import { change } from '../../kit/dialog.js';
import { h } from '../../kit/dom.js';
import { field } from '../../kit/fields.js';
import { time } from '../../kit/format.js';
import { commandLine } from '../../kit/shell.js';

/** @import { ButtonOptions } from '../../kit/controls.js' */
/** @typedef {{ id: number, maintenance_until_ms?: number | null }} Maintained */

/** @param {Maintained} broker */
export function inMaintenance({ maintenance_until_ms: until }) {
  return Boolean(until) && h('span', 'Maintenance', h('span.dim.wide', ` until ${time(until).replace(/:\d\d\.\d+/, '')}`));
}

/**
 * @param {Maintained} broker @param {string | false | undefined} disabled
 * @returns {[text: string, action: () => unknown, options: ButtonOptions][]}
 */
export function maintenanceActions(broker, disabled) {
  return broker.maintenance_until_ms
    ? [['Prolong maintenance…', () => maintain(broker), { disabled }], ['End maintenance…', () => end(broker), { disabled }]]
    : [['Maintain…', () => maintain(broker), { disabled }]];
}

/** @param {Maintained} broker */
function maintain({ id }) {
  return change({
    title: `Maintain broker ${id}`,
    verb: 'Maintain broker',
    intro: 'Other brokers take over its leaderships, except of partitions without another replica. The autopilot leaves its replicas alone, even while it is down. Moves under way continue.',
    fields: () => field('Duration', 'duration', { value: '1h', required: true, hint: 'From now on, such as 30m, 2h or 3d.' }),
    command: ({ duration }) => commandLine('broker-admin maintain', [id], { for: duration }),
    run: ({ duration = '' }) => api.post('/brokers/{broker}/maintenance', { path: { broker: id }, body: { duration } }),
    done: () => `Broker ${id} is in maintenance, and hands over its leaderships`,
  });
}

/** @param {Maintained} broker */
function end({ id }) {
  return change({
    title: `End the maintenance of broker ${id}`,
    verb: 'End maintenance',
    intro: 'It gets its leaderships back. If it is down, the autopilot may replace its replicas.',
    command: () => commandLine('broker-admin maintain', [id], { end: true }),
    run: () => api.delete('/brokers/{broker}/maintenance', { path: { broker: id } }),
    done: () => `The maintenance of broker ${id} has ended`,
  });
}
