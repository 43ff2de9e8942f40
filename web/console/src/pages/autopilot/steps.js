// The tables of the autopilot's steps: those under way, those that it advises, and those that it has taken.

import { href } from '../../kit/address.js';
import { h } from '../../kit/dom.js';
import { ago, bytes, count, time } from '../../kit/format.js';
import { bar, cardWith, flag } from '../../kit/layout.js';
import { localTable } from '../../kit/table.js';
import { prose } from '../../kit/prose.js';
import { sentence, shown } from '../../kit/text.js';
import { placeName } from '../replicas/plan.js';

/** @import { Schemas } from '../../kit/api.js' */
/** @import { Page } from '../../kit/page.js' */
/** @import { Column } from '../../kit/table.js' */
/** @typedef {Schemas['AutopilotStep']} Step */

const COLUMNS = /** @satisfies {Record<string, Column<Step>>} */ ({
  partition: { title: 'Partition', cell: (step) => h('a', { href: href(['replicas'], { topic: step.topic, partition: step.partition }) }, placeName(step)) },
  change: { title: 'Change', cell: change },
  size: { title: 'Copies', right: true, wide: true, cell: (step) => (step.kind === 'move' ? bytes(step.bytes) : '') },
  reason: { title: 'Why', cell: ({ reason }) => h('div.wrap.why', prose(reason)) },
});

/** @param {Page} page @param {Schemas['Autopilot']} it @param {Schemas['Move'][]} progress */
export function movingCard(page, { moves, moves_total: total }, progress) {
  const known = new Map(progress.map((move) => [placeName(move), move]));
  const copied = (/** @type {Step} */ step) => {
    const { bytes_done: done, bytes_total: all } = known.get(placeName(step)) ?? {};
    return all === undefined ? '–' : bar(all ? Number(done) / Number(all) : 0, `${bytes(done)} of ${bytes(all)}`);
  };
  return moves.length > 0 && cardWith('Moving', listed(moves, total), localTable(page, moves, {
    label: 'Moves',
    prefix: 'moves_',
    key: placeName,
    columns: [COLUMNS.partition, COLUMNS.change, { title: 'Copied', wide: true, cell: copied }, COLUMNS.reason],
  }));
}

/** @param {Page} page @param {Schemas['Autopilot']} it */
export function adviceCard(page, { advice, advice_total: total }) {
  return advice.length > 0 && cardWith('Advice', listed(advice, total), localTable(page, advice, {
    label: 'Advice',
    prefix: 'advice_',
    key: placeName,
    columns: Object.values(COLUMNS),
  }));
}

/** @param {Page} page @param {Schemas['Autopilot']} it */
export function actionsCard(page, { actions }) {
  const rows = actions.map(({ step, ...action }) => ({ ...step, ...action }));
  return cardWith('Last actions', h('a.link', { href: href(['audit']) }, 'Audit log'), localTable(page, rows, {
    label: 'Last actions',
    prefix: 'actions_',
    key: (row) => `${row.at_ms} ${placeName(row)}`,
    empty: h('p.pad.dim', 'None so far.'),
    columns: [
      { title: 'When', wide: true, cell: ({ at_ms: at }) => h('span', { title: time(at) }, ago(at)) },
      COLUMNS.partition,
      COLUMNS.change,
      COLUMNS.size,
      { title: 'Result', cell: ({ outcome }) => shown(outcome.replaceAll('_', ' ')) },
      { title: 'Why', cell: ({ reason, error }) => h('div.wrap.why', prose(reason), error !== null && [' ', flag('warn', `Failed. ${sentence(error)}`)]) },
    ],
  }));
}

/** @param {Step[]} steps @param {number} total */
function listed(steps, total) {
  return h('span.dim', steps.length < total ? `The first ${count(steps.length)} of ${count(total)}` : count(total));
}

/** @param {Step} step */
function change({ kind, from, to }) {
  if (kind === 'lead') return `Leader ${from[0]} → ${to[0]}`;
  const brokers = [`${from.join(', ')} → `, to.map((id, index) => [index > 0 && ', ', from.includes(id) ? id : h('b', id)])];
  return kind === 'move' ? brokers : [brokers, h('span.dim', ` · ${shown(kind.replaceAll('_', ' '))}`)];
}
