// The state of one list of records: its rows, how far it has read, and which request comes next. It does no I/O.
//
//   newest first:   follow <-- [ first row ... last row ] --> next page
//
// Both directions begin at one cursor, so no record between them is missed or listed twice.

/** @import { Schemas } from '../../kit/api.js' */
/** @import { ServerEvent } from './events.js' */
/** @import { Selection } from './selection.js' */

/** @typedef {Schemas['Record']} Row */
/** @typedef {'page' | 'follow'} Direction */

/** Above this, rows are dropped at the end that is not growing. */
export const ROWS_MAX = 5000;
const PAGE_ROWS = 200;
/** A row holds this much of its key, of its value and of its headers. */
const ROW_BYTES = 4096;
/** Nobody reads faster. Above this many records a second, the broker skips ahead. */
const FOLLOW_RATE = 200;

export class Listing {
  /** @type {Row[]} */
  rows = [];
  /** Number of rows that were dropped before the first row. The list then cannot follow without a gap. */
  droppedFirst = 0;
  /** Whether rows were dropped after the last row. The list then cannot read further pages without a gap. */
  hasDroppedLast = false;
  /** Whether the pages have reached the end of the range. */
  isComplete = false;
  /** Whether the user has stopped the pages. */
  isStopped = false;
  /** Sums over all requests for pages. */
  paged = { searched: 0, matches: 0, notDecoded: 0, skipped: 0 };
  /** Whether a later page may have counted the same records as not decoded. */
  mayCountTwice = false;
  /** Sums over all requests that followed. */
  followed = { searched: 0, matches: 0, notDecoded: 0, skipped: 0 };
  /** Whether the pages come from the key index, so that other keys are not searched. */
  isIndexed = false;
  /** Offsets that the range does not cover, although records that the user expects may be among them. */
  leftOut = { after_until: 0, behind_transaction: 0 };
  /** About how many records of the range the pages have not read yet. */
  remaining = 0;
  /** @type {number | null} Timestamp that the pages have reached. */
  reached = null;
  #rowsWanted = PAGE_ROWS;
  #hasBegun = false;
  /** About how many records the range had when the first page began. */
  #total = 0;
  /** @type {Record<Direction, string | undefined>} */
  #cursors = { page: undefined, follow: undefined };
  /** The sums when the current request began. Its progress counts from there. */
  #before = this.paged;

  /** @param {Selection} selection */
  constructor(selection) {
    this.selection = selection;
  }

  /** Whether a page is being read, or should be. */
  get wantsPage() {
    return this.#rowsWanted > 0 && this.hasMore && !this.isStopped;
  }

  /** Whether another page can be added. */
  get hasMore() {
    return !this.isComplete && !this.hasDroppedLast;
  }

  get canFollow() {
    return this.#cursors.follow !== undefined && this.droppedFirst === 0;
  }

  askForPage() {
    this.isStopped = false;
    this.#rowsWanted = PAGE_ROWS;
  }

  /**
   * Returns the parameters of the next request. The events that are then given to `take` must be its answer.
   * @param {Direction} direction
   */
  request(direction) {
    const { filter, not_decoded, partition, isolation, from, until, late, order } = this.selection;
    const shared = { filter, not_decoded, partition, isolation, cut: ROW_BYTES, cursor: this.#cursors[direction] };
    this.#before = { ...this.#sums(direction) };
    this.mayCountTwice ||= direction === 'page' && this.paged.notDecoded > 0;
    if (direction === 'follow') return { ...shared, rate: FOLLOW_RATE };
    return { ...shared, from, until: until ?? 'end', late, order, limit: this.#rowsWanted };
  }

  /**
   * Applies an event of the current request, other than `error`.
   * @param {Direction} direction
   * @param {ServerEvent} event
   */
  take(direction, event) {
    // Keys and values are strings in this JSON, so their content is not parsed here.
    const data = JSON.parse(event.data);
    if (event.id) this.#cursors[direction] = event.id;
    if (event.name === 'records') this.#add(direction, data.records);
    if (event.name === 'progress') this.#note(direction, data);
    if (event.name === 'end') {
      this.#note(direction, data.progress);
      this.isComplete ||= data.reason === 'end';
    }
  }

  /**
   * @param {Direction} direction
   * @param {Row[]} rows
   */
  #add(direction, rows) {
    this.#sums(direction).matches += rows.length;
    const excess = Math.max(0, this.rows.length + rows.length - ROWS_MAX);
    if (direction === 'follow') {
      this.rows = rows.toReversed().concat(this.rows).slice(0, ROWS_MAX);
      this.hasDroppedLast ||= excess > 0;
    } else {
      this.rows = this.rows.concat(rows).slice(excess);
      this.droppedFirst += excess;
      this.#rowsWanted -= rows.length;
    }
  }

  /**
   * @param {Direction} direction
   * @param {Schemas['ReadProgress']} progress
   */
  #note(direction, progress) {
    const sums = this.#sums(direction);
    if (direction === 'page' && !this.#hasBegun) this.#total = progress.total;
    // A page reads beyond its last match, and the next page reads those records again. Its total is what is really left.
    const before = direction === 'page' ? Math.max(0, this.#total - progress.total) : this.#before.searched;
    sums.searched = before + progress.searched;
    sums.notDecoded = this.#before.notDecoded + progress.not_decoded;
    sums.skipped = this.#before.skipped + progress.skipped;
    if (direction === 'follow') return;
    this.isIndexed = progress.indexed;
    // The newest records were left out when the first page was read, whatever has become of them since.
    if (!this.#hasBegun || this.selection.order !== 'newest') this.leftOut = progress.left_out;
    this.#hasBegun = true;
    this.remaining = Math.max(0, progress.total - progress.searched);
    this.reached = progress.time ?? this.reached;
    if (this.selection.order === 'newest') this.#cursors.follow ??= progress.start;
  }

  /** @param {Direction} direction */
  #sums(direction) {
    return direction === 'page' ? this.paged : this.followed;
  }
}

/**
 * Returns the name of a record in the page's address, such as `2:48173485`.
 * @param {{partition: number, offset: number}} record
 */
export function placeOf(record) {
  return `${record.partition}:${record.offset}`;
}
