// The controls around the list: partitions, order, following, columns and export.

import { api } from '../../kit/api.js';
import { copy } from '../../kit/clipboard.js';
import { button, menu, select } from '../../kit/controls.js';
import { h } from '../../kit/dom.js';
import { session, userName } from '../../kit/session.js';
import { commandLine, quote } from '../../kit/shell.js';
import { shown } from '../../kit/text.js';
import { openResend } from '../resend/index.js';
import { selectionAsTyped } from './filter.js';
import { isFollowing, partitionsOf, selectionOf } from './selection.js';

/** @import { Child } from '../../kit/dom.js' */
/** @import { Page } from '../../kit/page.js' */
/** @import { Selection } from './selection.js' */

/**
 * @param {Page} page
 * @param {number} partitions
 * @param {Selection} selection
 */
export function partitionMenu(page, partitions, selection) {
  const chosen = new Set(partitionsOf(selection));
  /** @param {number} partition */
  const toggle = (partition) => {
    const next = chosen.has(partition) ? [...chosen].filter((other) => other !== partition) : [...chosen, partition];
    page.set({ partition: next.sort((a, b) => a - b).join(), record: null }, { push: true });
  };
  const title = chosen.size === 1 ? `Partition ${[...chosen]}` : `${chosen.size || 'All'} partitions`;
  const isUncommitted = selection.isolation === 'read_uncommitted';
  return menu(title, h('div.choices',
    h('div.partition-choices', { role: 'group', 'aria-label': 'Partitions' },
      Array.from({ length: partitions }, (_, partition) => (
        checkbox(partition, chosen.has(partition), () => toggle(partition))))),
    checkbox('Open and aborted transactions too', isUncommitted, () => {
      page.set({ isolation: !isUncommitted && 'read_uncommitted' }, { push: true });
    }),
    button('All partitions', () => page.set({ partition: null }, { push: true }))));
}

/**
 * @param {Page} page
 * @param {Selection} selection
 */
export function orderControls(page, selection) {
  const follows = isFollowing(page);
  const orders = [['newest', 'Newest first'], ['oldest', 'Oldest first']];
  const follow = () => page.set(follows ? { follow: null } : { follow: true, order: null, until: null, record: null });
  return [
    select('Order', orders, selection.order, (order) => {
      page.set({ order: order === 'oldest' && order, follow: null }, { push: true });
    }),
    button([h('i.follow-sign'), 'Follow'], follow, { pressed: follows }),
  ];
}

/**
 * @param {Page} page
 * @param {string[]} names The columns that are shown.
 * @param {string[]} offered
 */
export function columnMenu(page, names, offered) {
  /** @param {string} name */
  const toggle = (name) => {
    const next = names.includes(name) ? names.filter((other) => other !== name) : [...names, name];
    page.set({ columns: next.join() || 'none' });
  };
  return menu('Columns', h('div.choices',
    h('div.column-choices.m', { role: 'group', 'aria-label': 'Columns' }, offered.map((name) => (
      checkbox(shown(name), names.includes(name), () => toggle(name))))),
    button('Choose for me', () => page.set({ columns: null }))), { wide: true });
}

/**
 * An export has all selected records, not only those in the list. It fails while one of their partitions is down.
 * @param {Page} page
 * @param {string} topic
 */
export function exportMenu(page, topic, hasSchemas = false) {
  const query = () => wholeRange(selectionAsTyped(page));
  /** @param {Record<string, unknown>} more */
  const url = (more) => api.url('/topics/{topic}/records', { path: { topic }, query: { ...query(), ...more } });
  // `produce --input json` reads these lines, and must write each key's records in their original order.
  const lines = { format: 'jsonl', order: 'oldest' };
  /** @param {Selection} selection */
  const consume = (selection) => {
    const { filter, from, until, late, isolation } = selection;
    return commandLine('consume', [topic], { partition: partitionsOf(selection), from, until, late, filter, isolation, output: 'json' });
  };
  // `consume` has no way to ask for these.
  const hasCommand = !page.get('from').startsWith('group:') && !selectionOf(page).not_decoded;
  return menu('Export', [
    ['All as CSV', () => download(url({ format: 'csv', download: true }))],
    hasSchemas && ['All as CSV, decoded', () => download(url({ format: 'csv', decode: 'schema', download: true }))],
    ['All as JSON lines, oldest first', () => download(url({ ...lines, download: true }))],
    hasCommand && ['Copy flowstone command', () => copy(consume(query()))],
    ['Copy curl command', () => copy(curl(url(lines)))],
  ]);
}

/**
 * Returns the button that sends the selected records to a topic again.
 * @param {Page} page
 * @param {string} topic
 */
export function resendButton(page, topic) {
  return button('Send again…', () => {
    const query = wholeRange(selectionAsTyped(page));
    const { search } = new URL(api.url('/topics/{topic}/records', { path: { topic }, query }));
    return openResend({ topic, query: new URLSearchParams(search) });
  }, { wide: true });
}

/** @param {Selection} selection */
function wholeRange(selection) {
  return { ...selection, until: selection.until ?? 'end' };
}

/** Returns a curl command that logs in as the user does. @param {...string} words */
export function curl(...words) {
  const logins = {
    none: [],
    password: ['-u', quote(userName())],
    OIDC: ['--oauth2-bearer "$TOKEN"'],
    certificate: ['--cert client.crt --key client.key'],
  };
  return ['curl', ...logins[session().method], ...words.map(quote)].join(' ');
}

/** Saves an attachment. If the request fails, the console stays, which a plain link would leave. @param {string} url */
export function download(url) {
  Object.assign(document.createElement('a'), { href: url, download: '' }).click();
}

/**
 * @param {Child} text
 * @param {boolean} checked
 * @param {() => void} onchange
 */
function checkbox(text, checked, onchange) {
  return h('label.check', h('input', { type: 'checkbox', checked, onchange }), text);
}
