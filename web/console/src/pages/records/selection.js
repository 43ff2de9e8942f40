// Reads from the page's address which records to list.

import { millisecondsOf } from '../../kit/units.js';

/** @import { Page } from '../../kit/page.js' */

/** @typedef {ReturnType<typeof selectionOf>} Selection Parameters of the API's read, which the address names alike. */

/** @param {Page} page */
export function selectionOf(page) {
  const follows = isFollowing(page);
  const filter = page.get('filter').trim() ? page.get('filter') : undefined;
  const until = (!follows && page.get('until')) || undefined;
  return {
    filter,
    not_decoded: (filter && page.get('not_decoded') === 'true') || undefined,
    partition: page.get('partition') || undefined,
    isolation: page.get('isolation') || undefined,
    from: page.get('from') || undefined,
    until,
    late: (until?.startsWith('@') && page.get('late') === 'true') || undefined,
    order: !follows && page.get('order') === 'oldest' ? 'oldest' : 'newest',
  };
}

/** @param {Page} page */
export function isFollowing(page) {
  return page.get('follow') === 'true';
}

/**
 * Returns the chosen partitions, or none if all are read.
 * @param {Selection} selection
 */
export function partitionsOf(selection) {
  return selection.partition?.split(',').map(Number) ?? [];
}

/**
 * Returns the time of a position of the form `@TIME`, or null for any other.
 * @param {string | undefined} position
 * @param {number} now
 */
export function timeOf(position = '', now) {
  if (position.startsWith('@-')) {
    // The API refuses `M` here, because it could be meant as a month.
    const ago = /M(?![sS])/.test(position) ? NaN : millisecondsOf(position.slice(2));
    return Number.isFinite(ago) ? Math.round(now - ago) : null;
  }
  if (/^@\d+$/.test(position)) return Number(position.slice(1));
  const time = position.startsWith('@') ? Date.parse(position.slice(1)) : NaN;
  return Number.isNaN(time) ? null : time;
}

/** @param {number} time */
export function positionAt(time) {
  return `@${new Date(time).toISOString().replace('.000', '')}`;
}
