// Draws one figure of all brokers: a column for each, before the band, and the mean and the limit as lines.

import { h, styles } from '../../kit/dom.js';
import { percent } from '../../kit/format.js';
import { BAND } from './figures.js';

/** @import { Figure } from './figures.js' */

await styles(new URL('autopilot.css', import.meta.url));

/** With more brokers, the columns have no names, and are sorted by height. */
const NAMED_MAX = 12;

/** @param {Figure} figure */
export function picture({ title, columns, mean, meanText, band, limit, top }) {
  const height = (/** @type {number} */ value) => `${Math.min(100, (value / top) * 100)}%`;
  const ranked = columns.toSorted((a, b) => (b.value ?? -1) - (a.value ?? -1));
  const [highest] = ranked;
  const isFew = columns.length <= NAMED_MAX;
  return h('section.card.chart',
    h('h2', title),
    h('p.figure', h('span.big', meanText), h('span.dim', ' mean', Boolean(highest?.value) && h('span.wide', ` · broker ${highest?.id} has ${highest?.text}`))),
    // The table of brokers has the same figures for screen readers.
    h('div.shares', { 'aria-hidden': true, class: !isFew && 'many' },
      band && h('i.band', { style: { bottom: height(band[0]), height: height(band[1] - band[0]) } }),
      (isFew ? columns : ranked).map(({ id, value, text }) => h('span.share', { key: id, title: `Broker ${id}: ${value === null ? 'not known' : text}` },
        value === null ? h('i.unknown') : h('i.known', { class: limit !== undefined && value > limit && 'over', style: { height: height(value) } }))),
      mean !== null && h('i.mean', { style: { bottom: height(mean) } }),
      limit !== undefined && h('i.limit', { style: { bottom: height(limit) } })),
    h('div.axis.ids', { 'aria-hidden': true, class: isFew && 'all' }, isFew ? columns.map(({ id }) => h('span', id)) : `${columns.length} brokers, the highest first`),
    h('p.shares-key.dim',
      mean !== null && h('span', h('i.mean'), 'Mean'),
      band && h('span', h('i.band'), `Within ${percent(BAND)}`),
      limit !== undefined && h('span', h('i.limit'), `Limit of ${percent(limit)}`),
      ranked.at(-1)?.value === null && h('span', h('i.unknown'), 'Not known')));
}
