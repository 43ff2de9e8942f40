// The record browser: joins the page's address, the reader, the timeline, the list and the panel.

import { api, ApiError } from '../../kit/api.js';
import { button } from '../../kit/controls.js';
import { h, styles } from '../../kit/dom.js';
import { day, zone } from '../../kit/format.js';
import { card } from '../../kit/layout.js';
import { denied, empty, failure, loading } from '../../kit/states.js';
import { shown } from '../../kit/text.js';
import { columnsOf, SAMPLE_ROWS } from './columns.js';
import { filterView, mistakeIn, mistakeView } from './filter.js';
import { formsMenu, formsOf } from './forms.js';
import { LeftOut } from './left-out.js';
import { RecordList } from './list.js';
import { placeOf } from './listing.js';
import { termsOf } from './matches.js';
import { RecordPanel } from './panel.js';
import { produce } from './produce.js';
import { Reader } from './reader.js';
import { seekMenu } from './seek.js';
import { isFollowing, positionAt, selectionOf } from './selection.js';
import { readingButton, statusView } from './status.js';
import { countRecords, Timeline } from './timeline.js';
import { columnMenu, exportMenu, orderControls, partitionMenu, resendButton } from './tools.js';
import { Unavailable } from './unavailable.js';

/** @import { Child } from '../../kit/dom.js' */
/** @import { Page } from '../../kit/page.js' */
/** @import { Topic } from '../topics/heading.js' */
/** @import { Preset } from './columns.js' */
/** @import { Look } from './list.js' */
/** @import { Listing, Row } from './listing.js' */

/**
 * @typedef {object} Options
 * @property {() => string} placeholder An example of a filter.
 * @property {() => boolean} [isReadOnly] Whether the topic is a mirror or frozen.
 * @property {() => Child} empty What a topic without records shows.
 * @property {Preset} [preset]
 */

await styles(new URL('records.css', import.meta.url));

export class RecordBrowser {
  #page;
  #topic;
  #options;
  #reader;
  #list;
  #timeline;
  #counted;
  #groups;
  #leftOut;
  #unavailable = new Unavailable();
  /** @type {RecordPanel | undefined} */
  #panel;
  /** @type {{listing: Listing, key: string, look: Look, menu: Child} | undefined} */
  #layout;
  /** @type {{key: string, view: Child} | undefined} A topic can have thousands of partitions, so their menu is kept. */
  #partitionMenu;
  /** Whether an empty topic has turned following on. It does so only once, so that the user can turn it off. */
  #hasBegunFollowing = false;

  /**
   * @param {Page} page
   * @param {string} topic
   * @param {Options} options
   */
  constructor(page, topic, options) {
    this.#page = page;
    this.#topic = topic;
    this.#options = options;
    this.#reader = new Reader(topic, selectionOf(page));
    this.#list = new RecordList({ open: (row) => this.#open(row), scrolled: () => this.#scrolled() }, page.signal);
    this.#timeline = new Timeline((from, until) => {
      page.set({ from: positionAt(from), until: positionAt(until), late: null, follow: null, record: null }, { push: true });
    });
    page.onQuery(() => this.#applyAddress());
    this.#applyAddress();
    page.whileVisible((visible) => this.#reader.run(visible));
    this.#counted = this.#pollTimeline();
    this.#leftOut = new LeftOut(page, topic, () => this.#reader.listing.selection);
    this.#groups = page.poll(
      async (signal) => (this.#panel ? api.get('/groups', { query: { topic, sort: '-lag' }, signal }) : null),
      { key: () => `${Boolean(this.#panel)}` },
    );
    page.onKey('ArrowDown', () => this.#step(1));
    page.onKey('ArrowUp', () => this.#step(-1));
    page.onKey('Escape', () => this.#escape());
  }

  /** Opens the dialog that writes a record, and then lists that record. @param {Row} [original] */
  async produce(original) {
    const stored = await produce(this.#topic, original, formsOf(this.#page, this.#topic), this.#page.signal);
    if (stored?.topic === this.#topic && !isFollowing(this.#page)) this.reload();
  }

  reload() {
    this.#reader.restart();
    this.#counted.refresh();
  }

  /** Like `reload`, and the open record is read again too, because it may be gone. */
  forget() {
    this.#panel?.end();
    this.#panel = undefined;
    this.reload();
    this.#applyAddress();
  }

  /** @param {Topic['partitions']} described */
  view(described) {
    const [page, reader, partitions] = [this.#page, this.#reader, described.length];
    const { listing, error } = reader;
    if (this.#unavailable.update(described, listing)) queueMicrotask(() => this.#applyAddress() && this.#counted.refresh());
    const selection = selectionOf(page);
    if (error instanceof ApiError && error.status === 403) {
      const group = selection.from?.match(/^group:(.*)$/s)?.[1];
      const isGroupDenied = group !== undefined && error.message.includes(' group `');
      const need = isGroupDenied ? { operation: 'describe', group } : { operation: 'read', topic: this.#topic };
      return [card(null, denied(need, error)), h('div.row', button('Try again', () => this.reload(), { end: true }))];
    }
    const { look, menu } = this.#layoutOf(listing);
    const mistake = mistakeIn(error);
    const key = `${partitions} ${selection.partition} ${selection.isolation}`;
    if (this.#partitionMenu?.key !== key) this.#partitionMenu = { key, view: partitionMenu(page, partitions, selection) };
    return [
      h('div.row.record-tools',
        filterView(page, this.#options.placeholder()),
        seekMenu(page, this.#topic, partitions, selection),
        this.#partitionMenu.view,
        orderControls(page, selection)),
      mistake !== undefined ? mistakeView(selection.filter ?? '', mistake, error?.message ?? '') : [
        this.#unavailable.view(selection),
        this.#leftOut.view(listing),
        !this.#isTopicEmpty() && h('section.card.timeline',
          h('div.row', statusView(page, reader), h('span.row.end',
            readingButton(reader, { resume: () => this.#resume(), reload: () => this.reload() }),
            menu,
            exportMenu(page, this.#topic, listing.rows.some((row) => row.value_decoded?.format ?? row.key_decoded?.format)),
            !this.#options.preset && resendButton(page, this.#topic))),
          h('div.timeline-plot', this.#counted.data
            ? this.#timeline.view(this.#counted.data, listing)
            : !error && this.#counted.error && h('p.dim', `No timeline: ${shown(this.#counted.error.message)}`))),
        h('div.record-split.fill', { class: this.#panel && 'has-panel' },
          h('section.card.record-list',
            error && failure(error, reader.hasFailed ? undefined : 'Trying again…'),
            listing.rows.length > 0 ? this.#list.view(listing, look) : !error && this.#nothing()),
          this.#panel?.view({
            terms: look.terms,
            forms: look.forms,
            groups: this.#groups.data,
            step: (by) => this.#step(by),
            close: () => this.#close(),
            produce: this.#options.isReadOnly?.() ? undefined : (row) => this.produce(row),
          })),
      ],
    ];
  }

  /** Returns whether a new list has begun. */
  #applyAddress() {
    const selection = this.#unavailable.narrow(selectionOf(this.#page));
    const isNew = JSON.stringify(selection) !== JSON.stringify(this.#reader.listing.selection);
    const place = /^\d+:\d+$/.test(this.#page.get('record')) ? this.#page.get('record') : '';
    if (place !== (this.#panel?.place ?? '')) {
      const row = this.#reader.listing.rows.find((row) => placeOf(row) === place);
      this.#panel?.end();
      this.#panel = place ? new RecordPanel(this.#page, this.#topic, place, row) : undefined;
    }
    if (place || isNew) this.#list.select(place);
    if (isNew || (isFollowing(this.#page) && this.#reader.following === 'off')) this.#list.scrollToTop();
    if (isNew) this.#reader.restart(selection);
    this.#applyFollowing();
    return isNew;
  }

  /** New rows would move those that the user looks at, so scrolling and an open panel pause following. */
  #applyFollowing() {
    const isPaused = this.#list.isScrolled || this.#panel;
    this.#reader.follow(!isFollowing(this.#page) ? 'off' : isPaused ? 'paused' : 'on');
  }

  #scrolled() {
    this.#applyFollowing();
    const { listing, following } = this.#reader;
    if (following !== 'on' && this.#list.isNearEnd && listing.hasMore && !listing.isStopped) this.#reader.readMore();
  }

  #resume() {
    this.#list.scrollToTop();
    this.#list.select('');
    this.#page.set({ record: null });
    this.#applyFollowing();
  }

  /** @param {Row} row */
  #open(row) {
    this.#page.set({ record: placeOf(row) }, { push: !this.#panel });
  }

  #close() {
    this.#page.set({ record: null });
    // In a small window the list is hidden until the next draw.
    requestAnimationFrame(() => this.#list.focus());
  }

  /** @param {number} by */
  #step(by) {
    const row = this.#list.neighbour(by);
    if (!row) return;
    this.#list.select(placeOf(row));
    if (this.#panel) this.#open(row);
    else this.#list.focus();
  }

  #escape() {
    if (this.#panel) this.#close();
    else if (this.#reader.direction === 'page') this.#reader.stop();
    else if (isFollowing(this.#page)) this.#page.set({ follow: null });
    else return false;
    return true;
  }

  /** The timeline is a picture of the moment at which the list was read. It moves on only while the list follows. */
  #pollTimeline() {
    const key = () => {
      const { from, until, partition, isolation } = selectionOf(this.#page);
      return JSON.stringify([from, until, partition, isolation, isFollowing(this.#page)]);
    };
    /** @type {{key: string, listing: Listing, counted: Awaited<ReturnType<typeof countRecords>>} | undefined} */
    let last;
    return this.#page.poll(async (signal) => {
      const { listing, following } = this.#reader;
      if (last?.key !== key() || last.listing !== listing || following === 'on') {
        const counting = countRecords(this.#topic, listing.selection, following !== 'off', signal);
        last = { key: key(), listing, counted: await counting };
      }
      return last.counted;
    }, { key: () => key() + this.#page.get('filter') });
  }

  /** Chooses the columns. They stay once the list has enough rows, so that they do not move. @param {Listing} listing */
  #layoutOf(listing) {
    const { rows, selection } = listing;
    const chosen = this.#page.get('columns');
    const today = day(Date.now());
    const hasDays = [rows[0], rows.at(-1)].some((row) => row && day(row.timestamp) !== today);
    const forms = formsOf(this.#page, this.#topic);
    const key = JSON.stringify([chosen, forms, Math.min(rows.length, SAMPLE_ROWS), hasDays, zone()]);
    if (this.#layout?.listing !== listing || this.#layout.key !== key) {
      const { preset } = this.#options;
      const terms = this.#layout?.listing === listing ? this.#layout.look.terms : termsOf(selection.filter ?? '');
      const filtered = terms.flatMap((term) => term.field ?? []);
      const { columns, offered } = columnsOf(rows.slice(0, SAMPLE_ROWS), chosen, filtered, preset, forms);
      const menu = [
        !preset && formsMenu(this.#page, this.#topic, forms),
        columnMenu(this.#page, columns.map((column) => column.name), offered),
      ];
      this.#layout = { listing, key, look: { columns, terms, hasDays, forms, preset }, menu };
    }
    return this.#layout;
  }

  #isTopicEmpty() {
    const { rows, isComplete, selection: { filter, from, until, partition } } = this.#reader.listing;
    return isComplete && rows.length === 0 && !(filter || from || until || partition)
      && this.#leftOut.behindTransaction(this.#reader.listing) === 0;
  }

  /** Explains why the list has no rows. */
  #nothing() {
    const { listing, following } = this.#reader;
    const { filter, from, until, partition } = selectionOf(this.#page);
    if (this.#isTopicEmpty()) {
      if (!this.#hasBegunFollowing) queueMicrotask(() => this.#page.set({ follow: true }));
      this.#hasBegunFollowing = true;
      return this.#options.empty();
    }
    if (!listing.isComplete && !listing.isStopped) return filter ? empty('Searching…') : loading();
    const all = this.#page.href({ from: null, until: null, partition: null });
    return empty(filter ? (listing.isComplete ? 'No record matches' : 'No match so far') : 'No records in this range', [
      following !== 'off' && 'New ones appear here as they are written. ',
      (from || until || partition) && h('a.link', { href: all }, filter ? 'Search the whole topic' : 'Show the whole topic'),
    ]);
  }
}
