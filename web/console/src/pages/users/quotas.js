// The table of quotas, and the dialogs that set and remove one.

import { api } from '../../kit/api.js';
import { menu } from '../../kit/controls.js';
import { change } from '../../kit/dialog.js';
import { h } from '../../kit/dom.js';
import { field } from '../../kit/fields.js';
import { count, rate } from '../../kit/format.js';
import { refusal, session } from '../../kit/session.js';
import { commandLine } from '../../kit/shell.js';
import { empty } from '../../kit/states.js';
import { shown } from '../../kit/text.js';
import { LIMITS, entityOf, exactSize, quotaChange, quotaCommands } from './limits.js';

/** @import { Schemas } from '../../kit/api.js' */
/** @import { Values } from '../../kit/dialog.js' */
/** @import { Spec } from '../../kit/table.js' */
/** @typedef {Schemas['Quota']} Quota */

const DEFAULTS = new Map([
  ['User:*', 'each user without a limit of its own'],
  ['Ip:*', 'each address without a limit of its own'],
  ['ClientId:*', 'each client id without a limit of its own'],
]);

/** Returns why the user may not change quotas, if so. */
export function mayNotLimit() {
  return refusal(session().allowed, { operation: 'alter-configs' });
}

/** @returns {Spec<Quota>} */
export function quotaSpec() {
  const disabled = mayNotLimit();
  return {
    label: 'Quotas',
    sort: 'entity',
    key: ({ entity }) => entity,
    empty: empty('No quotas', 'A client above its rate is slowed down, and gets no error:', commandLine('quota set', ['billing'], { in: '10MB', out: '50MB' })),
    columns: [
      { title: 'Who', sort: 'entity', cell: ({ entity }) => [h('b', shown(entity)), ' ', h('span.dim.wide', DEFAULTS.get(entity))] },
      ...LIMITS.map(({ name, title, isBytes }) => ({
        title: title.replace(' per second', isBytes ? '' : '/s'),
        right: true,
        cell: (/** @type {Quota} */ quota) => (quota[name] === null ? h('span.dim', '–') : (isBytes ? rate : count)(quota[name])),
      })),
      {
        title: '',
        right: true,
        cell: (quota) => menu('Actions', [
          ['Change…', () => setQuota(quota.entity, quota), { disabled }],
          ['Remove…', () => removeQuota(quota), { disabled, danger: true }],
        ], { label: `Actions for ${shown(quota.entity)}` }),
      },
    ],
  };
}

/** @param {string} [entity] The form asks if it is missing. @param {Quota} [before] */
export function setQuota(entity, before) {
  const who = (/** @type {Values} */ values) => entity ?? entityOf((values.entity ?? '').trim());
  const fields = LIMITS.map(({ name, title, isBytes }) => {
    const amount = before?.[name] ?? null;
    return field(title, name, { value: amount === null ? '' : isBytes ? exactSize(amount) : String(amount), placeholder: isBytes ? 'No limit, or such as 10MB' : 'No limit' });
  });
  return change({
    title: entity ? `Set the quota of ${entity}` : 'Set a quota',
    verb: 'Set quota',
    intro: h('p.dim', 'Each broker applies the limits by itself, so three brokers allow three times as much.'),
    fields: () => [
      !entity && field('Who', 'entity', { required: true, hint: 'A user, an IP address, ClientId:ID or ClientId:ID@User:NAME. User:*, Ip:* and ClientId:* set the default for each.' }),
      h('div.row', fields.slice(0, 3)),
      h('div.row', fields.slice(3, 5)),
      !entity?.startsWith('ClientId:') && h('div.row', fields.slice(5)),
    ],
    command: (values) => (entity || values.entity) && quotaCommands(who(values), quotaChange(values, before)),
    run: async (values) => api.patch('/quotas/{entity}', { path: { entity: who(values) }, body: quotaChange(values, before) }),
    done: (_, values) => `The quota of ${shown(who(values))} was set`,
  });
}

/** @param {Quota} quota */
function removeQuota({ entity }) {
  return change({
    title: `Remove the quota of ${entity}`,
    verb: 'Remove quota',
    danger: true,
    intro: 'All its limits are removed.',
    command: () => commandLine('quota unset', [entity]),
    run: () => api.delete('/quotas/{entity}', { path: { entity } }),
    done: () => `The quota of ${shown(entity)} was removed`,
  });
}
