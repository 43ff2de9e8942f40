// The clients of a space: who was slowed down or refused, and the users that its owner has created.

import { h } from '../../kit/dom.js';
import { ago, count, duration } from '../../kit/format.js';
import { card, warning } from '../../kit/layout.js';
import { prose } from '../../kit/prose.js';
import { localTable } from '../../kit/table.js';
import { shown } from '../../kit/text.js';

/** @import { Schemas } from '../../kit/api.js' */
/** @import { Page } from '../../kit/page.js' */

/** @param {Page} page @param {Schemas['SpaceActivity']} activity */
export function activityCards(page, { slowdowns, refusals, users, silent_brokers: silent }) {
  return [
    silent.length > 0 && warning(`The refusals and pauses at these brokers are missing: ${silent.join(', ')}.`),
    slowdowns.length > 0 && card('Slowed clients', localTable(page, slowdowns, {
      label: 'Slowed clients',
      prefix: 'slowed_',
      key: ({ principal, limit }) => `${principal} ${limit}`,
      columns: [
        { title: 'User', cell: ({ principal }) => user(principal) },
        { title: 'Why', cell: ({ limit }) => h('div.wrap', prose(limit)) },
        { title: 'Paused', right: true, wide: true, cell: ({ paused_ms: paused }) => duration(paused) },
        { title: 'Last', right: true, wide: true, cell: ({ last_ms: last }) => ago(last) },
      ],
    })),
    refusals.length > 0 && card('Refused clients', localTable(page, refusals, {
      label: 'Refused clients',
      prefix: 'refused_',
      key: ({ principal, host, action, reason }) => `${principal} ${host} ${action} ${reason}`,
      columns: [
        { title: 'User', cell: ({ principal }) => user(principal) },
        { title: 'Why', cell: ({ action, reason }) => h('div.wrap', prose(`Could not ${action}: ${reason}`)) },
        { title: 'From', wide: true, cell: ({ host }) => shown(host) },
        { title: 'Times', right: true, wide: true, cell: ({ count: times }) => count(times) },
        { title: 'Last', right: true, wide: true, cell: ({ last_ms: last }) => ago(last) },
      ],
    })),
    users.length > 0 && card('Users of the space', localTable(page, users, {
      label: 'Users of the space',
      prefix: 'users_',
      key: ({ principal }) => principal,
      columns: [
        { title: 'User', cell: ({ principal }) => user(principal) },
        { title: 'State', cell: ({ disabled }) => (disabled ? 'Disabled' : 'Enabled') },
        { title: 'Passwords', right: true, cell: ({ has_old_password: hasOld }) => (hasOld ? 'Two' : 'One') },
      ],
    })),
  ];
}

/** @param {string} principal */
function user(principal) {
  return h('div.name', { title: shown(principal) }, shown(principal));
}
