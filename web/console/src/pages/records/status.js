// Says what the list holds and how far reading has got, and offers to stop, continue or resume.

import { button } from '../../kit/controls.js';
import { h } from '../../kit/dom.js';
import { clock, compact, count, day, duration, plural, zone } from '../../kit/format.js';
import { flag } from '../../kit/layout.js';
import { ROWS_MAX } from './listing.js';

/** @import { Page } from '../../kit/page.js' */
/** @import { Listing } from './listing.js' */
/** @import { Reader } from './reader.js' */

/** The speed of a shorter search says too little about its end. */
const ESTIMATE_AFTER_MS = 1000;

/**
 * @param {Page} page
 * @param {Reader} reader
 */
export function statusView(page, reader) {
  const { paged, followed, selection, isComplete, mayCountTwice } = reader.listing;
  const found = paged.matches + followed.matches;
  const notDecoded = paged.notDecoded + followed.notDecoded;
  const isSearch = selection.filter && !selection.not_decoded;
  // Nothing was found, but nothing could be read either.
  if (reader.error && found === 0) return h('b.found', { role: 'status' }, 'Not read');
  const isWaiting = found === 0 && reader.direction !== undefined;
  return [
    // Screen readers get the result, not five updates a second.
    h('b.found', { role: 'status', 'aria-busy': reader.direction !== undefined },
      selection.filter && h('i.match-sign'),
      isSearch ? plural(found, 'match', 'matches') : isWaiting ? 'Reading records' : plural(found, 'record'), selection.not_decoded && ' not decoded',
      selection.filter && !isComplete && ' so far'),
    h('span.dim.progress', reader.following === 'off' ? pagesText(reader) : followText(reader)),
    isSearch && notDecoded > 0 && h('a', {
      href: page.href({ not_decoded: true, record: null }),
      title: 'The filter names a field, but these records are not JSON, or have another size than its type',
    }, flag('warn', `${mayCountTwice ? 'Some' : count(notDecoded)} not decoded`)),
    selection.not_decoded && h('a.link', { href: page.href({ not_decoded: null, record: null }) }, 'Show the matches'),
  ];
}

/**
 * Returns the button that goes on with reading, or stops it.
 * @param {Reader} reader
 * @param {{resume: () => void, reload: () => void}} actions
 */
export function readingButton(reader, { resume, reload }) {
  const { listing } = reader;
  if (reader.hasFailed) return button('Try again', reload);
  if (reader.direction === 'page' && (listing.selection.filter || listing.selection.late)) return button('Stop', () => reader.stop(), { key: 'Esc' });
  if (reader.following === 'paused') return button('Resume', resume, { main: true });
  if (reader.following === 'on') return null;
  const continues = listing.hasMore && (listing.selection.filter || listing.isStopped);
  return [continues && button('Continue', () => reader.readMore()), button('Reload', reload)];
}

/** @param {Reader} reader */
function pagesText({ listing, direction, speed }) {
  const { paged, remaining, reached, selection } = listing;
  const total = paged.searched + remaining;
  const dropped = listing.droppedFirst > 0 && ` · The list keeps the last ${count(ROWS_MAX)}`;
  if (!selection.filter && !selection.late) {
    return [!listing.isComplete && total > 0 && ['of ', h('span.wide', 'about '), compact(total)], dropped];
  }
  if (listing.isIndexed) return ['From the key index', !listing.isComplete && !direction && ' · There may be more', dropped];
  if (listing.isComplete) return [`Searched ${plural(paged.searched, 'record')}`, selection.late && ', for late ones too', dropped];
  if (reached === null) return direction ? 'Searching…' : 'Stopped';
  const left = direction && speed.milliseconds > ESTIMATE_AFTER_MS && speed.records > 0
    && ` · ${duration(Math.ceil((remaining * speed.milliseconds) / speed.records / 1000) * 1000)} left`;
  return [
    `Searched ${selection.order === 'newest' ? 'back' : 'up'} to ${moment(reached)}`,
    // A page that has ended has read further than its last match, so its count may be that of the whole range.
    h('span.wide', direction ? ` · ${compact(paged.searched)} of about ${compact(total)} records` : ' · There may be more', left, dropped),
  ];
}

/** @param {{listing: Listing, following: string, hasFailed: boolean}} reader */
function followText({ listing, following, hasFailed }) {
  const { followed, paged, selection, isComplete, reached } = listing;
  return [
    hasFailed ? 'Stopped' : following === 'on' ? 'Following' : 'Paused',
    selection.filter && ` · ${compact(paged.searched + followed.searched)} searched`,
    selection.filter && !isComplete && reached !== null && `, back to ${moment(reached)}`,
    followed.skipped > 0 && ` · about ${compact(followed.skipped)} skipped to keep up`,
    listing.hasDroppedLast && h('span.wide', ` · The list keeps the newest ${count(ROWS_MAX)}`),
  ];
}

/** Writes a time, with its date unless that is today. @param {number} time */
function moment(time) {
  return `${day(time) === day(Date.now()) ? '' : `${day(time)} `}${clock(time)} ${zone(time)}`;
}
