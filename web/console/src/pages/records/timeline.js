// The timeline: records over time, how far a search has got, and where its matches are. A click or a drag zooms in.

import { api } from '../../kit/api.js';
import { h } from '../../kit/dom.js';
import { clock, day, plural, zone } from '../../kit/format.js';
import { binAt, binsOf, countsOf, DAY, edgeOf } from './bins.js';
import { readFirst } from './reader.js';
import { partitionsOf, positionAt, timeOf } from './selection.js';

/** @import { Bins } from './bins.js' */
/** @import { Listing } from './listing.js' */
/** @import { Selection } from './selection.js' */

/** @typedef {{bins: Bins, counts: number[]}} Counted */

const BINS_MAX = 80;
/** The API's limit on positions times partitions. */
const LOOKUPS_MAX = 20_000;
const TICKS_MAX = 8;
/** This share of the axis is left to the label at each end. */
const TICK_MARGIN = 0.14;

/**
 * Counts the selected records by time, whatever the filter. Returns null if there are none.
 * @param {string} topic
 * @param {Selection} selection
 * @param {boolean} follows
 * @param {AbortSignal} signal
 * @returns {Promise<Counted | null>}
 */
export async function countRecords(topic, selection, follows, signal) {
  const { from, until = 'end', isolation } = selection;
  const partition = partitionsOf(selection);
  /** @param {string[]} at */
  const offsets = (at) => {
    // Commas keep the URL short.
    const query = { at: [at.join()], partition };
    return api.get('/topics/{topic}/offsets', { path: { topic }, query, signal });
  };
  /** @param {'oldest' | 'newest'} order */
  const firstTime = async (order) => (await readFirst(topic, { from, until, partition, isolation, order, cut: 1 }, signal))?.timestamp;
  const now = Date.now();
  const [stored, begin, end] = await Promise.all([
    offsets(['@0']),
    timeOf(from, now) ?? (from && firstTime('oldest')),
    timeOf(until, now) ?? (follows || from?.startsWith('@-') ? now : firstTime('newest').then((last) => last && last + 1)),
  ]);
  const oldest = stored.items[0]?.timestamp;
  if (oldest === null || oldest === undefined || end === undefined) return null;
  const lengthMax = Math.min(BINS_MAX, Math.floor(LOOKUPS_MAX / stored.partitions.length) - 1);
  if (lengthMax < 2) throw new Error('it would take too many lookups; choose some partitions');
  const bins = binsOf(typeof begin === 'number' ? begin : Number(oldest), end, lengthMax);
  const edges = await offsets(Array.from({ length: bins.length + 1 }, (_, at) => positionAt(edgeOf(bins, at))));
  return { bins, counts: countsOf(edges.items.map((item) => Number(item.sum))) };
}

export class Timeline {
  /** @type {number | undefined} The bin under the pointer, or that the arrow keys have reached. */
  #pointed;
  /** @type {number | undefined} The bin in which a drag began. */
  #anchor;
  #zoom;

  /** @param {(from: number, until: number) => void} zoom */
  constructor(zoom) {
    this.#zoom = zoom;
  }

  /**
   * @param {Counted} counted
   * @param {Listing} listing
   */
  view({ bins, counts }, listing) {
    const top = Math.max(1, ...counts);
    const isRead = readBins(bins, listing);
    const matched = new Set(listing.selection.filter ? listing.rows.map((row) => binAt(bins, row.timestamp)) : []);
    const [low, high] = this.#chosen(bins) ?? [-1, -1];
    const records = counts.slice(low, high + 1).reduce((sum, count) => sum + count, 0);
    const readout = `${label(bins, low)} to ${label(bins, high + 1)} ${zone()} · ${plural(records, 'record')}`;
    /** @param {PointerEvent} event */
    const point = (event) => {
      const { left, width } = /** @type {Element} */ (event.currentTarget).getBoundingClientRect();
      this.#pointed = binAt(bins, edgeOf(bins, ((event.clientX - left) / width) * bins.length));
    };
    const leave = () => (this.#pointed = this.#anchor = undefined);
    return [
      h('div.bins', {
        role: 'slider',
        tabindex: 0,
        'aria-label': 'Timeline. Enter zooms in',
        'aria-valuemin': 0,
        'aria-valuemax': bins.length - 1,
        'aria-valuenow': Math.max(0, high),
        'aria-valuetext': low >= 0 ? readout : undefined,
        onpointermove: point,
        onpointerdown: (event) => {
          if (event.button !== 0) return;
          point(event);
          this.#anchor = this.#pointed;
          /** @type {Element} */ (event.currentTarget).setPointerCapture(event.pointerId);
        },
        onpointerup: () => this.#anchor !== undefined && this.#zoomIn(bins),
        onpointerleave: leave,
        onblur: leave,
        onkeydown: (event) => this.#press(event, bins),
      }, counts.map((count, at) => h('i', {
        class: [
          count > 0 && 'filled', isRead(at) && 'read', matched.has(at) && 'matched', at >= low && at <= high && 'chosen',
        ].filter(Boolean).join(' '),
        style: { '--height': count / top },
      }))),
      h('div.axis', { 'aria-hidden': true }, low >= 0 ? h('span.readout', readout) : labels(bins)),
    ];
  }

  /**
   * @param {Bins} bins
   * @returns {[number, number] | undefined}
   */
  #chosen(bins) {
    const [pointed, anchor = pointed] = [this.#pointed, this.#anchor];
    if (pointed === undefined || anchor === undefined || pointed >= bins.length) return undefined;
    return [Math.min(pointed, anchor), Math.max(pointed, anchor)];
  }

  /** @param {Bins} bins */
  #zoomIn(bins) {
    const chosen = this.#chosen(bins);
    this.#pointed = this.#anchor = undefined;
    if (chosen) this.#zoom(edgeOf(bins, chosen[0]), edgeOf(bins, chosen[1] + 1));
  }

  /**
   * @param {KeyboardEvent} event
   * @param {Bins} bins
   */
  #press(event, bins) {
    const at = this.#pointed ?? bins.length;
    const next = { ArrowLeft: at - 1, ArrowRight: at + 1, Home: 0, End: bins.length }[event.key];
    if (event.key === 'Enter') this.#zoomIn(bins);
    if (next === undefined) return;
    event.preventDefault();
    this.#anchor = event.shiftKey ? (this.#anchor ?? this.#pointed) : undefined;
    this.#pointed = Math.min(Math.max(next, 0), bins.length - 1);
  }
}

/**
 * Returns a function that tells whether reading has got to a bin.
 * @param {Bins} bins
 * @param {Listing} listing
 * @returns {(bin: number) => boolean}
 */
function readBins(bins, { isComplete, reached, selection }) {
  if (isComplete || reached === null) return () => isComplete;
  const last = binAt(bins, reached);
  return (bin) => (selection.order === 'newest' ? bin >= last : bin <= last);
}

/** Labels both ends of the axis, and round times between them. @param {Bins} bins */
function labels(bins) {
  const end = edgeOf(bins, bins.length);
  const round = binsOf(bins.first, end, TICKS_MAX);
  const ticks = Array.from({ length: round.length }, (_, at) => {
    const share = (edgeOf(round, at) - bins.first) / (end - bins.first);
    const isClear = share > TICK_MARGIN && share < 1 - TICK_MARGIN;
    return isClear && h('span.tick.wide', { style: { '--at': `${share * 100}%` } }, label(round, at));
  });
  return [h('span', label(bins, 0)), ticks, h('span', `${label(bins, bins.length)} ${zone()}`)];
}

/**
 * Writes the time of an edge as exactly as the bins need, with its date unless the timeline begins today.
 * @param {Bins} bins
 * @param {number} edge
 */
function label(bins, edge) {
  const time = edgeOf(bins, edge);
  if (bins.step >= DAY) return day(time);
  const text = clock(time, bins.step < 1000 ? 'millis' : bins.step < 60_000 ? 'seconds' : 'minutes');
  return day(bins.first) === day(Date.now()) ? text : `${day(time)} ${text}`;
}
