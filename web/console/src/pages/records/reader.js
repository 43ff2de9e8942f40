// Keeps the one stream of a tab open that its listing needs, and continues by cursor after a failure.

import { api, ApiError, asError } from '../../kit/api.js';
import { redraw } from '../../kit/dom.js';
import { EventParser } from './events.js';
import { Listing } from './listing.js';

/** @import { Direction, Row } from './listing.js' */
/** @import { Selection } from './selection.js' */

/** @typedef {'off' | 'on' | 'paused'} Following */

/** While following is on, a search of older records gets this long. The stream is then needed for new records. */
const SEARCH_BEFORE_FOLLOW_MS = 2000;
/** The broker sends a comment every 15 seconds. A stream that is silent for longer than this is dead. */
const SILENCE_MAX_MS = 40_000;
const RETRY_MIN_MS = 250;
const RETRY_MAX_MS = 5000;

export class Reader {
  /** @type {Error | undefined} The failure of the last request. The next event ends it. */
  error;
  /** @type {Following} */
  following = 'off';
  #topic;
  /** When the user last asked for a page, and how many records had been searched by then. */
  #asked = { at: Date.now(), searched: 0 };
  /** @type {AbortSignal | undefined} Aborted while the tab is hidden. */
  #visible;
  /** @type {{direction: Direction, controller: AbortController} | undefined} */
  #stream;

  /**
   * @param {string} topic
   * @param {Selection} selection
   */
  constructor(topic, selection) {
    this.#topic = topic;
    this.listing = new Listing(selection);
  }

  /** What is being read now, if anything. */
  get direction() {
    return this.#stream?.direction;
  }

  /** How many records the current page has searched, and in what time. */
  get speed() {
    return { records: this.listing.paged.searched - this.#asked.searched, milliseconds: Date.now() - this.#asked.at };
  }

  /** Whether reading has ended with an error that another attempt would get too. */
  get hasFailed() {
    return this.error !== undefined && !isRetriable(this.error);
  }

  /** Reads until `visible` is aborted. @param {AbortSignal} visible */
  run(visible) {
    this.#visible = visible;
    visible.addEventListener('abort', () => this.#reconcile());
    this.#reconcile();
  }

  /** Begins a new list. */
  restart(selection = this.listing.selection) {
    this.#close();
    this.listing = new Listing(selection);
    this.error = undefined;
    this.#asked = { at: Date.now(), searched: 0 };
    this.#reconcile();
  }

  /** @param {Following} following */
  follow(following) {
    if (following === this.following) return;
    this.following = following;
    if (following === 'on' && this.listing.droppedFirst > 0) this.restart();
    else this.#reconcile();
  }

  readMore() {
    if (this.direction === 'page') return;
    this.listing.askForPage();
    this.#asked = { at: Date.now(), searched: this.listing.paged.searched };
    this.#reconcile();
  }

  stop() {
    this.listing.isStopped = true;
    this.#reconcile();
  }

  #reconcile() {
    const direction = this.#wanted();
    if (direction !== this.direction) {
      this.#close();
      if (direction) {
        this.#stream = { direction, controller: new AbortController() };
        this.#keepReading(direction, this.#stream.controller.signal);
      }
    }
    redraw();
  }

  /** @returns {Direction | undefined} */
  #wanted() {
    const { listing } = this;
    if (!this.#visible || this.#visible.aborted || this.hasFailed) return undefined;
    const follows = this.following === 'on' && listing.canFollow;
    const isLongSearch = listing.wantsPage && listing.selection.filter && this.speed.milliseconds > SEARCH_BEFORE_FOLLOW_MS;
    if (follows && isLongSearch) listing.isStopped = true;
    // A page that has all its rows still waits for its last event, which has the final counts.
    if (listing.wantsPage || (this.direction === 'page' && !listing.isStopped)) return 'page';
    return follows ? 'follow' : undefined;
  }

  #close() {
    this.#stream?.controller.abort();
    this.#stream = undefined;
    if (!this.hasFailed) this.error = undefined;
  }

  /**
   * @param {Direction} direction
   * @param {AbortSignal} signal
   */
  async #keepReading(direction, signal) {
    for (let pause = 0; ; ) {
      const failure = await this.#read(direction, signal).then(() => undefined, asError);
      if (signal.aborted) return;
      pause = Math.min(this.error ? pause * 2 : RETRY_MIN_MS, RETRY_MAX_MS);
      this.error = failure;
      if (!failure || this.hasFailed || (direction === 'page' && !this.listing.wantsPage)) break;
      redraw();
      await new Promise((resolve) => setTimeout(resolve, pause));
      if (signal.aborted) return;
    }
    this.#close();
    this.#reconcile();
  }

  /**
   * Makes one request, and returns at its event `end`.
   * @param {Direction} direction
   * @param {AbortSignal} signal
   */
  async #read(direction, signal) {
    for await (const event of eventsOf(this.#topic, this.listing.request(direction), signal)) {
      if (signal.aborted) return;
      if (event.name === 'error') {
        const body = JSON.parse(event.data);
        throw new ApiError(body.error.code === 'PERMISSION_DENIED' ? 403 : 200, body.error.message, body);
      }
      this.listing.take(direction, event);
      this.error = undefined;
      if (event.name === 'end') return;
      this.#reconcile();
    }
    throw new ApiError(0, 'The connection to the broker was lost.');
  }
}

/**
 * Reads the first record of a range, without a stream.
 * @param {string} topic
 * @param {Record<string, unknown>} query
 * @param {AbortSignal} signal
 * @returns {Promise<Row | undefined>}
 */
export async function readFirst(topic, query, signal) {
  const response = await api.raw('GET', '/topics/{topic}/records',
    { path: { topic }, query: { ...query, limit: 1 }, signal });
  return (await response.json()).records[0];
}

/**
 * Yields the events of a read, until the connection ends for whatever reason.
 * @param {string} topic
 * @param {Record<string, unknown>} query
 * @param {AbortSignal} signal
 */
async function* eventsOf(topic, query, signal) {
  const request = new AbortController();
  const abort = () => request.abort();
  const watch = () => setTimeout(() => request.abort(new DOMException('No answer', 'TimeoutError')), SILENCE_MAX_MS);
  let silence = watch();
  signal.addEventListener('abort', abort);
  try {
    const input = { path: { topic }, query, headers: { accept: 'text/event-stream' }, signal: request.signal };
    const body = (await api.raw('GET', '/topics/{topic}/records', input)).body?.getReader();
    const [decoder, parser] = [new TextDecoder(), new EventParser()];
    for (;;) {
      const piece = await body?.read().catch(() => undefined);
      if (!piece?.value) return;
      clearTimeout(silence);
      silence = watch();
      yield* parser.push(decoder.decode(piece.value, { stream: true }));
    }
  } finally {
    clearTimeout(silence);
    signal.removeEventListener('abort', abort);
    abort();
  }
}

/** @param {Error} error */
function isRetriable(error) {
  if (!(error instanceof ApiError)) return false;
  // After a login has ended, the next request gets the status 401, at which the frame shows the login form.
  const hasLoginEnded = error.status === 200 && error.code === 'UNAUTHENTICATED';
  return hasLoginEnded || error.kind === 'retriable' || [0, 502, 503, 504].includes(error.status);
}
