// Draws the list of records. Only the rows in view are in the document, however many the listing has.

import { h, redraw } from '../../kit/dom.js';
import { bytes, clock, day, zone } from '../../kit/format.js';
import { shown } from '../../kit/text.js';
import { cellsOf } from './columns.js';
import { reasonTag } from './decoded.js';
import { placeOf } from './listing.js';
import { markedLine } from './marked.js';
import { spansIn, spansInWhole } from './matches.js';

/** @import { Child, View } from '../../kit/dom.js' */
/** @import { Column, Preset } from './columns.js' */
/** @import { Forms } from './forms.js' */
/** @import { Listing, Row } from './listing.js' */
/** @import { Term } from './matches.js' */

/**
 * @typedef {object} Look How rows are drawn. While this is the same object, a drawn row is reused.
 * @property {Column[]} columns
 * @property {Term[]} terms
 * @property {boolean} hasDays Whether times need their date.
 * @property {Forms} forms
 * @property {Preset} [preset]
 */
/**
 * @typedef {object} Events
 * @property {(row: Row) => void} open
 * @property {() => void} scrolled
 */

/** The same as in records.css. */
const NARROW = matchMedia('(width < 720px)');
const ROW_PX = 28;
const NARROW_ROW_PX = 52;
/** Width of the tag of a record that is aborted or undecided. */
const MARK_CHARS = 12;
/** Time, partition and offset. */
const PLACE_COLUMNS = 3;
/** Rows that are drawn above and below those in view, so that scrolling shows no gap before the next draw. */
const ROWS_AROUND = 10;
/** The next page is read when fewer rows than this are left below those in view. */
const ROWS_AHEAD = 50;

export class RecordList {
  /** The place of the row that the arrow keys have selected, or whose panel is open. */
  selected = '';
  /** @type {HTMLElement | undefined} */
  #scroller;
  #events;
  /** @type {Listing | undefined} */
  #listing;
  #droppedFirst = 0;
  /** Whether the selected row is still to be scrolled into view. */
  #reveals = false;
  /** @type {{look?: Look, cells: Map<Row, View[]>}} The cells of the rows that the last draw showed. */
  #drawn = { cells: new Map() };

  /**
   * @param {Events} events
   * @param {AbortSignal} signal
   */
  constructor(events, signal) {
    this.#events = events;
    addEventListener('resize', redraw, { signal });
  }

  get isScrolled() {
    return this.#top > 0;
  }

  get isNearEnd() {
    return (this.#top + innerHeight) / rowPx() + ROWS_AHEAD > (this.#listing?.rows.length ?? Infinity);
  }

  get #top() {
    return this.#scroller?.isConnected ? this.#scroller.scrollTop : 0;
  }

  scrollToTop() {
    this.#scroller?.scrollTo({ top: 0 });
  }

  focus() {
    this.#scroller?.focus({ preventScroll: true });
  }

  /** Selects a row, and scrolls to it as soon as the list has it. @param {string} place */
  select(place) {
    this.selected = place;
    this.#reveals = true;
  }

  /** Returns the row `by` rows after the selected one, or the first row in view if none is selected. @param {number} by */
  neighbour(by) {
    const rows = this.#listing?.rows ?? [];
    const index = this.#selectedIndex();
    return rows[index < 0 ? Math.ceil(this.#top / rowPx()) : index + by];
  }

  /**
   * @param {Listing} listing
   * @param {Look} look
   */
  view(listing, look) {
    this.#keepPosition(listing);
    const { rows } = listing;
    const first = Math.max(0, Math.min(Math.floor(this.#top / rowPx()), rows.length) - ROWS_AROUND);
    const visible = rows.slice(first, first + Math.ceil(innerHeight / rowPx()) + 2 * ROWS_AROUND);
    const known = this.#drawn.look === look ? this.#drawn.cells : undefined;
    const cells = new Map(visible.map((row) => [row, known?.get(row) ?? cellsView(row, look)]));
    this.#drawn = { look, cells };
    const active = visible.find((row) => placeOf(row) === this.selected);
    return h('div.record-grid', {
      role: 'grid',
      tabindex: 0,
      'aria-label': 'Records',
      'aria-rowcount': rows.length + 1,
      'aria-activedescendant': active && `record-${this.selected}`,
      style: widths(look, visible),
      ref: (element) => {
        this.#scroller = element;
        redraw();
      },
      onscroll: () => this.#events.scrolled(),
      onkeydown: (event) => {
        const row = event.key === 'Enter' && this.neighbour(0);
        if (row) this.#events.open(row);
      },
    },
    headView(look),
    h('div.record-rows', {
      role: 'rowgroup',
      style: { height: `${rows.length * rowPx()}px`, 'padding-top': `${first * rowPx()}px` },
    }, visible.map((row, at) => h('div.record-row', {
      key: placeOf(row),
      id: `record-${placeOf(row)}`,
      role: 'row',
      'aria-rowindex': first + at + 2,
      'aria-selected': row === active,
      class: row.transaction === 'aborted' && 'is-aborted',
      onclick: () => getSelection()?.isCollapsed && this.#events.open(row),
    }, cells.get(row)))));
  }

  #selectedIndex() {
    return this.selected ? (this.#listing?.rows.findIndex((row) => placeOf(row) === this.selected) ?? -1) : -1;
  }

  /** Scrolls so that the same rows stay in view, or the selected one comes into view. @param {Listing} listing */
  #keepPosition(listing) {
    const scroller = this.#scroller;
    if (listing !== this.#listing) {
      this.scrollToTop();
    } else if (listing.droppedFirst > this.#droppedFirst) {
      scroller?.scrollBy({ top: (this.#droppedFirst - listing.droppedFirst) * rowPx() });
    }
    this.#listing = listing;
    this.#droppedFirst = listing.droppedFirst;
    const index = this.#reveals ? this.#selectedIndex() : -1;
    if (index < 0 || !scroller?.isConnected) return;
    const body = /** @type {HTMLElement} */ (scroller.lastElementChild);
    // The row may have arrived since the last draw.
    body.style.height = `${listing.rows.length * rowPx()}px`;
    const lowest = body.offsetTop + (index + 1) * rowPx() - scroller.clientHeight;
    scroller.scrollTop = Math.min(Math.max(scroller.scrollTop, lowest), index * rowPx());
    this.#reveals = false;
  }
}

function rowPx() {
  return NARROW.matches ? NARROW_ROW_PX : ROW_PX;
}

/**
 * Returns the widths of the columns. Columns of text shrink if they must, and the last one takes what is left.
 * @param {Look} look
 * @param {Row[]} rows
 */
function widths({ columns, hasDays, preset }, rows) {
  /** @param {number} chars */
  const fixed = (chars) => `calc(${chars}ch + var(--cell-gap))`;
  const offsets = Math.max(6, ...rows.map((row) => `${row.offset}`.length + (row.transaction ? MARK_CHARS : 0)));
  const fields = columns.map(({ width, isNumber }, at) => {
    // A preset has too many columns to share the window, so its list scrolls sideways.
    if (isNumber || (preset && at < columns.length - 1)) return fixed(width);
    return at === columns.length - 1 ? `minmax(${fixed(preset ? width : 6)}, 1fr)` : `minmax(${fixed(Math.min(width, 16))}, ${fixed(width)})`;
  });
  const time = fixed(Math.max(hasDays ? 23 : 12, `Time, ${zone()}`.length));
  return { '--columns': [time, fixed(4), fixed(offsets), ...fields].join(' '), '--offset-width': `${offsets + 7}ch` };
}

/** @param {Look} look */
function headView({ columns }) {
  /** @type {(title: string, isNumber?: boolean) => Child} */
  const head = (title, isNumber) => h('div', { role: 'columnheader', class: isNumber && 'r', title }, h('span', title));
  return h('div.record-row.record-head', { role: 'row', 'aria-rowindex': 1 },
    head(`Time, ${zone()}`), head('Part.', true), head('Offset', true),
    columns.map(({ title, isNumber }) => head(shown(title), isNumber)));
}

/**
 * @param {Row} row
 * @param {Look} look
 */
function cellsView(row, { columns, terms, hasDays, forms, preset }) {
  const { cells, ...parts } = cellsOf(row, forms);
  const [seconds, millis] = clock(row.timestamp, 'millis').split('.');
  // A value without fields, such as a damaged one, takes the place of the fields' columns. So does one of another schema.
  const firstField = columns.findIndex(({ name }) => name.startsWith('value'));
  const isOther = parts.value.isDecoded && !parts.value.isCut && !columns.some(({ name }) => name.startsWith('value') && cells.has(name));
  const isRaw = firstField >= 0 && (!parts.value.fields || isOther) && !columns.some(({ name }) => name === 'value');
  const drawn = isRaw ? [...columns.slice(0, firstField), { name: 'value', width: 40, isNumber: false }] : columns;
  return [
    h('div', { role: 'gridcell' }, hasDays && millis && h('span.dim', `${day(row.timestamp)} `), seconds,
      millis && h('span.dim', `.${millis}`)),
    h('div.r.dim', { role: 'gridcell', 'data-name': 'part.' }, row.partition),
    h('div.r.dim', { role: 'gridcell', 'data-name': 'offset' },
      row.transaction && h('span.record-size', { class: row.transaction === 'aborted' ? 'bad' : 'warn' }, row.transaction), row.offset),
    ...drawn.map(({ name, width, isNumber }) => {
      const cell = cells.get(name);
      const isLeftOut = preset?.titles.has(name) && cell?.kind === 'other' && cell.text === 'null';
      if (!cell || isLeftOut) return h('div.dim', { role: 'gridcell', class: isNumber && 'r' }, parts.value.isCut && '…');
      const root = name === 'key' || name === 'value' ? name : null;
      const whole = root && parts[root];
      const spans = root && whole?.reading.form === 'text'
        ? spansInWhole(terms, root, whole.text, whole.fields)
        : spansIn(terms, name, cell.text);
      const isSpanning = isRaw && root === 'value';
      const classes = [isNumber && 'r', cell.kind === 'other' && 'dim', isSpanning && 'raw', preset?.tone(name, cell.text)];
      const style = { '--from': isSpanning ? PLACE_COLUMNS + firstField + 1 : undefined };
      return h('div', { role: 'gridcell', class: classes.filter(Boolean).join(' '), style },
        whole && reasonTag(whole),
        whole && (whole.reading.form === 'hex' || whole.isCut) && h('span.record-size', bytes(whole.size)),
        cell.type && h('span.record-size', cell.type),
        markedLine(cell.text, spans, width));
    }),
  ];
}
