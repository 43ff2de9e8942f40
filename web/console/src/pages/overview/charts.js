// The charts of the cluster, or of one broker.

import { chart } from '../../kit/chart.js';
import { h } from '../../kit/dom.js';
import { compact, duration, rate } from '../../kit/format.js';
import { axis, latest, latestSum, points } from '../../kit/history.js';

/** @import { Child } from '../../kit/dom.js' */
/** @import { History } from '../../kit/history.js' */
/** @import { Page } from '../../kit/page.js' */

/**
 * @param {Page} page @param {History} history
 * @param {string} item `cluster`, or the id of a broker.
 * @param {(times: ReturnType<typeof axis>) => Child} [fourth] Draws one more chart on the same axis.
 */
export function trafficCharts(page, history, item, fourth) {
  const times = axis(page, history);
  /** @param {ReturnType<typeof points>} series */
  const now = (series) => (item === 'cluster' ? latestSum(history, series) : latest(series));
  /** @param {string} title @param {'in' | 'out'} way */
  const flow = (title, way) => {
    const series = points(history, item, `bytes_${way}`);
    const [value, unit] = rate(now(series)).split(' ');
    const records = unit && h('span.wide', ` · ${compact(now(points(history, item, `records_${way}`)))} records/s`);
    return chart({ ...times, title, value, unit: [unit, records], format: rate, scale: 'bytes', series: [{ points: series }] });
  };
  const latency = points(history, item, 'write_p99_seconds', 1000);
  const [value, ...unit] = duration(latest(latency)).split(' ');
  const isIdle = now(points(history, item, 'records_in')) === 0;
  return h('div.charts',
    flow('Written', 'in'),
    flow('Read', 'out'),
    chart({ ...times, title: 'Write latency, p99', value, unit: unit.join(' ') || (isIdle && 'no writes'), format: duration, scale: 'time', series: [{ points: latency }] }),
    fourth?.(times));
}
