// Says which records the list leaves out, and why, and offers the view that has them.

import { href } from '../../kit/address.js';
import { api } from '../../kit/api.js';
import { h } from '../../kit/dom.js';
import { plural } from '../../kit/format.js';
import { warning } from '../../kit/layout.js';
import { isFollowing, partitionsOf, selectionOf } from './selection.js';

/** @import { Page } from '../../kit/page.js' */
/** @import { Listing } from './listing.js' */

/** This many records after a range of times are searched for late ones without asking. */
const SEARCHED_UNASKED_MAX = 100_000;

export class LeftOut {
  #page;
  #held;

  /** @param {Page} page @param {string} topic @param {() => Listing['selection']} listed */
  constructor(page, topic, listed) {
    this.#page = page;
    let before = 0;
    // A stream that follows does not tell why it is silent. In a busy topic some transaction is open at any moment, so
    // only a second finding counts.
    this.#held = page.poll(async (signal) => {
      if (!isFollowing(page)) return (before = 0);
      const selection = listed();
      const query = { from: 'end', partition: partitionsOf(selection), isolation: selection.isolation };
      const answer = await api.raw('GET', '/topics/{topic}/records', { path: { topic }, query: { ...query, limit: 1, cut: 1 }, signal });
      const now = /** @type {number} */ ((await answer.json()).progress.left_out.behind_transaction);
      const held = before > 0 ? now : 0;
      before = now;
      return held;
    }, { key: () => ['follow', 'isolation', 'partition'].map((name) => page.get(name)).join() });
  }

  /** Returns the number of offsets behind an open transaction. @param {Listing} listing */
  behindTransaction(listing) {
    return isFollowing(this.#page) ? this.#held.data ?? 0 : listing.leftOut.behind_transaction;
  }

  /** @param {Listing} listing */
  view(listing) {
    const page = this.#page;
    const { filter = '', partition } = selectionOf(page);
    const [later, held] = [listing.leftOut.after_until, this.behindTransaction(listing)];
    if (later > 0 && later <= SEARCHED_UNASKED_MAX) queueMicrotask(() => page.set({ late: true }));
    /** @param {string} text @param {string} link */
    const offer = (text, link) => [' ', h('a.link', { href: link }, text)];
    return [
      later > SEARCHED_UNASKED_MAX && warning(h('b', 'Records that arrived late may be missing. '),
        `The range ends at the first record after its time, and about ${plural(later, 'later record')} were not searched.`,
        offer('Search them too', page.href({ late: true }))),
      held > 0 && warning(h('b', `An open transaction holds back up to ${plural(held, 'record')}. `),
        'Readers of committed records stop before it until it ends.',
        offer('Show them', page.href({ isolation: 'read_uncommitted' })), ' ·', offer('Transactions', href(['transactions']))),
      partition && /\bkey(\s+as\s+\w+)?\s*=/i.test(filter) && warning('This key may have records in other partitions too.',
        offer('Search all partitions', page.href({ partition: null }))),
    ];
  }
}
