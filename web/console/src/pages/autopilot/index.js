// The page Autopilot: how even the brokers are, what moves and why, and what the autopilot cannot do.

import { href } from '../../kit/address.js';
import { ApiError, api } from '../../kit/api.js';
import { button, menu } from '../../kit/controls.js';
import { h } from '../../kit/dom.js';
import { ago, bytes, count, duration, plural } from '../../kit/format.js';
import { card, causes, flag, header, updated } from '../../kit/layout.js';
import { empty, loaded } from '../../kit/states.js';
import { localTable } from '../../kit/table.js';
import { prose } from '../../kit/prose.js';
import { shown } from '../../kit/text.js';
import { inMaintenance, maintenanceActions } from '../brokers/maintenance.js';
import { pause, resume, whyNot } from './changes.js';
import { diskShare, figures, share } from './figures.js';
import { picture } from './picture.js';
import { actionsCard, adviceCard, movingCard } from './steps.js';
import { asCause, modeText } from './words.js';

/** @import { Schemas } from '../../kit/api.js' */
/** @import { Page } from '../../kit/page.js' */
/** @typedef {Schemas['Autopilot']} Autopilot */

/** As many as the autopilot lists. */
const MOVES_MAX = 1000;

/** @param {Page} page */
export default function autopilot(page) {
  const polled = page.poll(load, { key: () => '' });
  return () => {
    const { data, error } = polled;
    const toggle = data && button(data.paused ? 'Resume…' : 'Pause…', data.paused ? resume : pause, { disabled: whyNot(data) });
    const top = header('Autopilot', {}, updated(polled), toggle);
    const code = error instanceof ApiError && error.code;
    // Without a controller nothing is planned, so older data would mislead.
    if (code === 'NO_LEADER') {
      const link = h('a', { href: href(['brokers']) }, 'The page Brokers');
      return [header('Autopilot'), card(null, empty('The autopilot is not running', ['It runs on the controller, and there is none. ', link, ' says why.']))];
    }
    const content = loaded(polled, (it) => [
      summary(it),
      causes(it.obstacles.map(asCause)),
      h('div.charts', figures(it).map(picture)),
      movingCard(page, it, it.progress),
      adviceCard(page, it),
      brokersCard(page, it),
      actionsCard(page, it),
    ], { need: { operation: 'describe' } });
    return [top, data ? content : card(null, content)];
  };
}

/** @param {AbortSignal} signal */
async function load(signal) {
  const state = await api.get('/autopilot', { signal });
  // Without the progress, the moves are still shown.
  const moves = state.moves.length > 0 ? await api.get('/moves', { query: { limit: MOVES_MAX }, signal }).catch(() => undefined) : undefined;
  return { ...state, progress: moves?.items ?? [] };
}

/** @param {Autopilot} it */
function summary(it) {
  const [title, text] = modeText(it);
  const planned = it.planned_at_ms === null
    ? `Broker ${it.controller} has not planned yet, so advice and obstacles are not known.`
    : `Broker ${it.controller} planned ${ago(it.planned_at_ms)}.`;
  return card(null, h('div.pad',
    h('p', h('b', title), ' ', text),
    it.brakes.map((brake) => h('p', prose(brake))),
    h('p.dim', planned, ` Loads are means over ${duration(it.window_ms)}. `,
      it.pinned_partitions > 0 && `${plural(it.pinned_partitions, 'partition is', 'partitions are')} pinned. `,
      h('a', { href: href(['settings'], { match: 'autopilot' }) }, 'Settings'))));
}

/** @param {Page} page @param {Autopilot} it */
function brokersCard(page, it) {
  const forbidden = whyNot(it);
  return card('Brokers', localTable(page, it.brokers, {
    label: 'Brokers',
    key: ({ id }) => id,
    href: ({ id }) => href(['brokers', id]),
    sort: 'id',
    columns: [
      { title: 'Broker', sort: 'id', by: ({ id }) => id, cell: ({ id }) => id },
      { title: 'State', cell: state },
      it.brokers.some(({ rack }) => rack) && { title: 'Rack', wide: true, sort: 'rack', by: ({ rack }) => rack, cell: ({ rack }) => shown(rack) },
      { title: 'Load', right: true, sort: 'load', by: ({ load: used }) => used, cell: (broker) => share(broker.load) },
      { title: 'Stored', right: true, wide: true, sort: 'stored', by: (broker) => broker.stored_bytes, cell: (broker) => bytes(broker.stored_bytes) },
      { title: 'Disk', right: true, sort: 'disk', by: diskShare, cell: (broker) => share(diskShare(broker)) },
      { title: 'Replicas', right: true, wide: true, sort: 'replicas', by: ({ replicas }) => replicas, cell: ({ replicas }) => count(replicas) },
      { title: 'Leads', right: true, wide: true, sort: 'leaders', by: ({ leaders }) => leaders, cell: ({ leaders }) => count(leaders) },
      { title: '', right: true, wide: true, cell: (broker) => menu('Actions', maintenanceActions(broker, forbidden), { label: `Actions for broker ${broker.id}` }) },
    ],
  }));
}

/** @param {Schemas['AutopilotBroker']} broker */
function state(broker) {
  const states = [!broker.alive && flag('bad', 'Down'), broker.degraded && flag('warn', 'Degraded'), broker.draining && 'Draining', inMaintenance(broker)].filter(Boolean);
  return states.length > 0 ? states.map((one, index) => [index > 0 && ' · ', one]) : h('span.dim', 'Alive');
}
