// The tab Clients of a topic: who has written and read it lately, and which groups read it.

import { api } from '../../kit/api.js';
import { h } from '../../kit/dom.js';
import { ago, bytes, count, time } from '../../kit/format.js';
import { card, warning } from '../../kit/layout.js';
import { refusal } from '../../kit/session.js';
import { denied, empty, loaded } from '../../kit/states.js';
import { localTable } from '../../kit/table.js';
import { shown } from '../../kit/text.js';

/** @import { Schemas } from '../../kit/api.js' */
/** @import { Page } from '../../kit/page.js' */
/** @import { Polled } from '../../kit/poll.js' */
/** @import { Tab } from './tabs.js' */

const DAYS = 7;
/** Each request reads the stored figures of all days again. */
const POLL_MS = 60_000;

/** @type {Tab} */
export function clientsTab(page, topic) {
  const need = { operation: 'alter', topic };
  /** @type {Polled<Schemas['TopicClients']> | undefined} Begun only with the permission, because denials are audited. */
  let listed;
  return (described) => {
    if (described.internal) return card(null, empty('The clients of the cluster’s own topics are not listed'));
    if (refusal(described.allowed, need)) return card(null, denied(need));
    listed ??= page.poll(
      (signal) => api.get('/topics/{topic}/clients', { path: { topic }, query: { days: DAYS, partial: true }, signal }),
      { every: POLL_MS, key: () => '' },
    );
    return loaded(listed, (data) => [
      doubts(data.coverage),
      card(`Clients of the last ${DAYS} days`, clientTable(page, data)),
      data.groups.length > 0 && card('Groups', groupTable(page, data.groups)),
    ], { need });
  };
}

/** @param {Schemas['UsageCoverage']} coverage */
function doubts({ doubts: reasons, known_since_ms: since, from_ms: from }) {
  return reasons.length > 0 && warning(
    `This list may lack clients: ${shown(reasons.join('; '))}.`,
    since > from && ` The use is known since ${time(since)}.`,
  );
}

/** @param {Page} page @param {Schemas['TopicClients']} data */
function clientTable(page, { clients, coverage }) {
  return localTable(page, clients, {
    label: 'Clients',
    key: (client) => JSON.stringify([client.principal, client.client_id, client.activity, client.queue]),
    sort: '-last',
    columns: [
      { title: 'User', sort: 'user', by: (client) => client.principal, cell: (client) => shown(client.principal.replace(/^User:/, '')) },
      { title: 'Client id', sort: 'id', by: (client) => client.client_id, cell: (client) => (client.client_id ? shown(client.client_id) : h('span.dim', 'none')) },
      { title: 'Does', cell: ({ activity, queue }) => (queue ? `${activity} for ${shown(queue)}` : activity) },
      { title: 'Last', right: true, sort: 'last', by: (client) => client.last_ms, cell: (client) => ago(client.last_ms, Number(coverage.to_ms)) },
      { title: '24 hours', right: true, sort: 'day', by: (client) => client.day_bytes, cell: (client) => bytes(client.day_bytes) },
      { title: `${DAYS} days`, right: true, wide: true, sort: 'bytes', by: (client) => client.bytes, cell: (client) => bytes(client.bytes) },
    ],
    empty: empty(coverage.doubts.length > 0 ? 'No client is known' : 'No client has used this topic'),
  });
}

/** @param {Page} page @param {Schemas['TopicReaderGroup'][]} groups */
function groupTable(page, groups) {
  return localTable(page, groups, {
    label: 'Groups',
    prefix: 'groups-',
    key: (row) => row.group,
    columns: [
      { title: 'Group', cell: (row) => shown(row.group) },
      { title: 'Unread records', right: true, cell: (row) => count(row.lag) },
    ],
  });
}
