// The filter's field, the help on its language, and the display of a mistake in it.

import { ApiError } from '../../kit/api.js';
import { filterBox, menu } from '../../kit/controls.js';
import { h } from '../../kit/dom.js';
import { flag } from '../../kit/layout.js';
import { sentence, shown } from '../../kit/text.js';
import { selectionOf } from './selection.js';

/** @import { Page } from '../../kit/page.js' */

const EXAMPLES = [
  ['declined', 'a word in the key, the value or a header, in any case'],
  ['key = o-17', 'also != < <= > >='],
  ['key = 70131', 'that text, or a short, int or long in bytes'],
  ['value as double > 1.5', 'bytes as a short, int, long, float, double or uuid'],
  ['value.total > 100', 'a field of a JSON value'],
  ['value.items[*].sku = a7', 'any element of an array'],
  ['value.note contains ring', 'a word in one field'],
  ["header.source ~ '^test'", 'a regular expression; !~ is its opposite'],
  ['value.coupon = null', 'null, or missing'],
  ['timestamp >= -1h', 'also partition and offset'],
  ['a and (b or not c)', 'words side by side mean and'],
];

/**
 * @param {Page} page
 * @param {string} placeholder
 */
export function filterView(page, placeholder) {
  return [
    filterBox(page, { name: 'filter', placeholder, onEnter: true }),
    menu('Syntax', h('div.filter-help',
      h('dl', EXAMPLES.map(([example, meaning]) => [h('dt', h('code', example)), h('dd', meaning)])),
      h('p.dim', 'Quote a text that has spaces. Enter starts the search, and Esc stops it.')), { label: 'Syntax of filters' }),
  ];
}

/** Starts the search for a filter that is typed, as Enter would, and returns the selection with it. @param {Page} page */
export function selectionAsTyped(page) {
  const typed = filterInput()?.value;
  // The field drops the line breaks of a filter that comes from the address.
  if (typed !== undefined && typed !== page.get('filter').replace(/[\r\n]/g, '')) page.set({ filter: typed }, { push: true });
  return selectionOf(page);
}

function filterInput() {
  return /** @type {HTMLInputElement | null} */ (document.querySelector('input[data-filter]'));
}

/**
 * Returns the number of characters before the mistake in the filter, if `error` is about one.
 * @param {Error | undefined} error
 */
export function mistakeIn(error) {
  return error instanceof ApiError ? /** @type {{error?: {position?: number}}} */ (error.body)?.error?.position : undefined;
}

/**
 * Shows the filter with its mistake marked, and puts the field's caret there.
 * @param {string} filter
 * @param {number} position In code points.
 * @param {string} message
 */
export function mistakeView(filter, position, message) {
  const before = [...filter].slice(0, position).join('');
  const [, wrong = '', after = ''] = /^(\S*)(.*)$/s.exec(filter.slice(before.length)) ?? [];
  const pointAt = () => filterInput()?.setSelectionRange(before.length, before.length);
  const reason = sentence(message.replace(/^.*?at character \d+: /, ''));
  return h('div.notice.is-bad.filter-mistake', { key: filter, role: 'alert', ref: pointAt }, flag('bad'), h('div',
    h('pre', shown(before), h('u', shown(wrong) || ' '), shown(after)),
    h('p', reason)));
}
