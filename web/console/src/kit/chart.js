// Charts and sparklines over time. Pointing at one chart reads out the same moment in all of them.

import { h } from './dom.js';
import { clock, zone } from './format.js';
import { paths, runs, scaleTop, valueAt } from './plot.js';

/** @import { Child } from './dom.js' */
/** @import { Point, Sample } from './plot.js' */
/** @typedef {'accent' | 'warn' | 'bad' | 'dim' | 'number'} Tone */
/** @typedef {{ name?: string, points: readonly Point[], tone?: Tone }} Series */
/**
 * @typedef {object} Chart
 * @property {string} title
 * @property {Child} [value] The figure above the chart.
 * @property {Child} [unit] The words after the figure.
 * @property {Series[]} series
 * @property {number} from Milliseconds since 1970.
 * @property {number} to
 * @property {(value: number) => string} format Writes a value with its unit.
 * @property {{ time: number, text: string }[]} [marks] Events, such as restarts.
 * @property {'bytes' | 'time'} [scale] `time` for values in milliseconds.
 */

const HEIGHT = 96;
const KEY_STEP = 1 / 60;
/** @type {Tone[]} */
const TONES = ['accent', 'number', 'dim'];
/** @type {number | undefined} Where the user points, from 0 at the left edge of a chart to 1 at the right. */
let pointed;
addEventListener('hashchange', () => (pointed = undefined));

/** A card with a figure and its history. @param {Chart} spec */
export function chart(spec) {
  const { title, series, from, to, format, marks = [] } = spec;
  const lines = series.map(({ name, points, tone }, index) => ({ name, samples: runs(points, from, to), tone: tone ?? TONES[index % 3] }));
  const largest = largestOf(lines.flatMap((line) => line.samples));
  const top = scaleTop(largest, spec.scale);
  const isEmpty = lines.every((line) => line.samples.length === 0);
  const rules = marks.filter(({ time }) => time >= from && time <= to).map(({ time }) => `M${(time - from) * 100 / (to - from)} 0V${HEIGHT}`);
  return h('section.card.chart',
    h('div.row', h('h2', title), lines.length > 1 && h('span.legend.end', lines.map(({ name, tone }, index) => (
      h('span', h('i', { class: `tone-${tone} line-${index}` }), name))))),
    h('p.figure', pointed === undefined ? [h('span.big', spec.value), ' ', h('span.dim', spec.unit)] : readout(spec, pointed)),
    h('div.plot',
      h('div.drawing', {
        tabindex: 0,
        role: 'img',
        'aria-label': `${title} from ${clock(from, 'minutes')} to ${clock(to, 'minutes')} ${zone()}: ${isEmpty ? 'no data' : `at most ${format(largest)}`}`,
        onpointermove: point,
        onpointerleave: () => (pointed = undefined),
        onblur: () => (pointed = undefined),
        onkeydown: step,
      },
      canvas(HEIGHT,
        h('path.grid', { d: `M0 1H100M0 ${HEIGHT / 2}H100M0 ${HEIGHT - 1}H100` }),
        rules.length > 0 && h('path.event', { d: rules.join('') }),
        lines.map(({ samples, tone }, index) => curve(samples, { from, to, top, height: HEIGHT }, `tone-${tone} line-${index}`)),
        pointed !== undefined && h('path.pointer', { d: `M${pointed * 100} 0V${HEIGHT}` })),
      isEmpty && h('span.dim.nothing', 'No data')),
      h('div.axis.scale', { 'aria-hidden': true }, !isEmpty && [format(top), format(top / 2), '0'].map((text) => h('span', text))),
      h('div.axis', { 'aria-hidden': true }, [from, (from + to) / 2, to].map((time) => h('span', clock(time, 'minutes'))))));
}

/**
 * A small chart without scales, for a row of a table.
 * @param {readonly Point[]} points @param {{ from?: number, to?: number, tone?: Tone, top?: number }} [options]
 */
export function sparkline(points, { from = points[0]?.[0] ?? 0, to = points.at(-1)?.[0] ?? 0, tone = 'dim', top } = {}) {
  const samples = runs(points, from, to);
  return h('span.sparkline', canvas(18, curve(samples, { from, to, top: top || largestOf(samples) || 1, height: 18 }, `tone-${tone}`)));
}

/** @param {Chart} spec @param {number} position */
function readout({ series, from, to, format, marks = [] }, position) {
  const time = from + position * (to - from);
  const values = series.map(({ points }) => valueAt(points, time)).map((value) => (value === null ? '–' : format(value)));
  const mark = marks.find((event) => Math.abs(event.time - time) <= (to - from) * KEY_STEP);
  return [h('span.big', values.join(' · ')), ' ', h('span.dim', mark?.text ?? `${clock(time)} ${zone(time)}`)];
}

/** @param {PointerEvent} event */
function point(event) {
  const { left, width } = /** @type {Element} */ (event.currentTarget).getBoundingClientRect();
  pointed = Math.min(1, Math.max(0, (event.clientX - left) / width));
}

/** @param {KeyboardEvent} event */
function step(event) {
  const direction = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
  if (direction) pointed = Math.min(1, Math.max(0, (pointed ?? 1) + direction * KEY_STEP));
}

/** @param {Sample[][]} samples */
function largestOf(samples) {
  return samples.flat().reduce((largest, [, value]) => Math.max(largest, value), 0);
}

/** @param {number} height @param {...Child} content */
function canvas(height, ...content) {
  return h('svg', { 'aria-hidden': true, width: '100%', height, viewBox: `0 0 100 ${height}`, preserveAspectRatio: 'none' }, content);
}

/** @param {Sample[][]} samples @param {Parameters<typeof paths>[1]} box @param {string} classes */
function curve(samples, box, classes) {
  const { line, area } = paths(samples, box);
  return h('g', { class: classes }, h('path.area', { d: area }), h('path.curve', { d: line }));
}
