// The page Brokers: the list of all brokers, or one of them.

import { href } from '../../kit/address.js';
import { api } from '../../kit/api.js';
import { button, menu } from '../../kit/controls.js';
import { h } from '../../kit/dom.js';
import { bytes, count, plural } from '../../kit/format.js';
import { pollHistory, rangePicker } from '../../kit/history.js';
import { card, causes, facts, header, updated } from '../../kit/layout.js';
import { empty, loaded } from '../../kit/states.js';
import { localTable } from '../../kit/table.js';
import { shown } from '../../kit/text.js';
import { trafficCharts } from '../overview/charts.js';
import { rebalanceButton } from '../replicas/dialogs.js';
import { mapCard, pollSmallMap } from '../replicas/map.js';
import { movesCard, pollMoves } from '../replicas/moves.js';
import { brokerActions } from './changes.js';
import { causesAt, movingFact } from './health.js';
import { BROKER_ROWS, brokerColumns, brokerState, disk, versions } from './table.js';

/** @import { Schemas } from '../../kit/api.js' */
/** @import { Page } from '../../kit/page.js' */
/** @import { Polled } from '../../kit/poll.js' */
/** @typedef {Schemas['Health']} Health */

const need = { operation: 'describe' };

/** @param {Page} page */
export default function brokers(page) {
  const health = page.poll((signal) => api.get('/cluster/health', { signal }), { key: () => '' });
  const [id] = page.path;
  return id === undefined ? listPage(page, health) : brokerPage(page, health, id);
}

/** @param {Page} page @param {Polled<Health>} health */
function listPage(page, health) {
  const moves = pollMoves(page);
  const map = pollSmallMap(page);
  return () => {
    const all = health.data?.brokers ?? [];
    return [
      header('Brokers', { facts: all.length > 0 && [plural(all.length, 'broker'), versions(all), movingFact(health.data)].filter(Boolean).join(' · ') }, updated(health), rebalanceButton()),
      causes(causesAt(health.data, href(['brokers']))),
      card(null, loaded(health, (data) => localTable(page, data.brokers, {
        ...BROKER_ROWS,
        sort: 'id',
        columns: [
          ...Object.values(brokerColumns(data, Boolean(health.error))),
          all.some(({ rack }) => rack) && { title: 'Rack', wide: true, sort: 'rack', by: ({ rack }) => rack, cell: ({ rack }) => shown(rack) },
          new Set(all.map(({ version }) => version)).size > 1 && { title: 'Version', wide: true, cell: ({ version }) => shown(version) },
          { title: '', right: true, wide: true, cell: (broker) => menu('Actions', brokerActions(broker, all), { label: `Actions for broker ${broker.id}` }) },
        ],
      }), { need })),
      movesCard(page, moves, all.map((it) => it.id)),
      health.data && mapCard(map, all),
    ];
  };
}

/** @param {Page} page @param {Polled<Health>} health @param {string} id */
function brokerPage(page, health, id) {
  const history = pollHistory(page, { brokers: true });
  const map = pollSmallMap(page, Number(id));
  const moves = pollMoves(page);
  const title = `Broker ${id}`;
  const parent = ['Brokers', href(['brokers'])];
  return () => {
    const { data } = health;
    const broker = data?.brokers.find((it) => String(it.id) === id);
    if (!data || !broker) {
      return [header(title, { parent }), card(null, loaded(health, () => empty('There is no such broker', 'It may have been decommissioned.'), { need }))];
    }
    return [
      header(title, { parent, facts: brokerState(broker, data, Boolean(health.error)) },
        rangePicker(page, history.data), brokerActions(broker, data.brokers).map((action) => button(...action))),
      causes(causesAt(data, href(['brokers', id]))),
      loaded(history, (series) => trafficCharts(page, series, id)),
      card('Details', loaded(health, () => details(broker, data, Boolean(health.error)), { need })),
      movesCard(page, moves, data.brokers.map((it) => it.id)),
      mapCard(map, data.brokers, h('a.link', { href: href(['replicas'], { broker: id, internal: true }) }, 'With internal topics')),
    ];
  };
}

/** @param {Schemas['Broker']} broker @param {Health} health @param {boolean} isStale */
function details(broker, health, isStale) {
  const { disk_free_bytes: free, disk_total_bytes: total } = broker;
  return facts([
    ['State', brokerState(broker, health, isStale)],
    broker.detail !== '' && ['Problem', shown(broker.detail)],
    broker.replicas !== null && ['Replicas', `${count(broker.replicas)} with those of internal topics; it leads ${count(broker.leaders)}`],
    ['Disk', [disk(broker), Boolean(total) && h('span.dim', ` · ${bytes(free)} of ${bytes(total)} free`)]],
    ['For clients', h('span.m', shown(broker.address))],
    broker.peer_address !== '' && ['For brokers', h('span.m', shown(broker.peer_address))],
    broker.rack !== '' && ['Rack', shown(broker.rack)],
    ['Version', shown(broker.version)],
  ]);
}
