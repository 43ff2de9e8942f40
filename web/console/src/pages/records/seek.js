// The menu that chooses the range of records: by time, by offset, or from a group's position.

import { api, asError } from '../../kit/api.js';
import { button, menu } from '../../kit/controls.js';
import { dialog } from '../../kit/dialog.js';
import { h, redraw } from '../../kit/dom.js';
import { choice, field } from '../../kit/fields.js';
import { clock, day, duration, zone } from '../../kit/format.js';
import { failure } from '../../kit/states.js';
import { shown } from '../../kit/text.js';
import { positionAt, timeOf } from './selection.js';
import { fromInput, toInput } from './time-input.js';

/** @import { Changes } from '../../kit/address.js' */
/** @import { MenuItem } from '../../kit/controls.js' */
/** @import { Child } from '../../kit/dom.js' */
/** @import { Page } from '../../kit/page.js' */
/** @import { Selection } from './selection.js' */

/** @type {[string, string][]} */
const RANGES = [
  ['', 'All time'],
  ['@-5m', 'Last 5 minutes'],
  ['@-1h', 'Last hour'],
  ['@-24h', 'Last 24 hours'],
  ['@-7d', 'Last 7 days'],
];
/** A jump lists the records from its position on. */
const JUMP = { until: null, late: null, order: 'oldest', follow: null };

/**
 * @param {Page} page
 * @param {string} topic
 * @param {number} partitions
 * @param {Selection} selection
 */
export function seekMenu(page, topic, partitions, selection) {
  /** @type {MenuItem[]} */
  const ranges = RANGES.map(([from, text]) => [text, page.href({ from, until: null, order: null, record: null })]);
  return menu(h('span.range', rangeText(selection)), [
    ...ranges,
    ['Between two times…', () => byTime(page, selection)],
    ['From an offset…', () => byOffset(page, partitions, selection)],
    ['From a group’s position…', () => byGroup(page, topic)],
  ]);
}

/** @param {Selection} selection */
function rangeText({ from = '', until }) {
  const preset = !until && RANGES.find(([position]) => position === from);
  if (preset) return preset[1];
  const zoned = [from, until].some((position) => /^@[^-]/.test(position ?? '')) ? ` ${zone()}` : '';
  if (!until) return `From ${positionText(from)}${zoned}`;
  return `${from ? `${positionText(from)} to` : 'Until'} ${positionText(until)}${zoned}`;
}

/** @param {string} position */
function positionText(position) {
  const now = Date.now();
  const time = timeOf(position, now);
  if (time === null) return shown(position.replace(/^group:/, 'group ').replace(/^\d+$/, 'offset $&'));
  if (position.startsWith('@-')) return `${duration(now - time)} ago`;
  const text = clock(time, time % 1000 ? 'millis' : time % 60_000 ? 'seconds' : 'minutes');
  return day(time) === day(now) ? text : `${day(time)} ${text}`;
}

/**
 * @param {Page} page
 * @param {Selection} selection
 */
function byTime(page, selection) {
  const now = Date.now();
  /** @type {(label: string, name: string, time: number | null, hint: string) => Child} */
  const input = (label, name, time, hint) => {
    return field(`${label}, ${zone()}`, name, { type: 'datetime-local', step: 1, value: toInput(time), hint });
  };
  const fields = [
    input('From', 'from', timeOf(selection.from, now) ?? now - 3_600_000, 'Empty: from the oldest record.'),
    input('Until', 'until', timeOf(selection.until, now), 'Empty: up to the newest record.'),
  ];
  return ask(page, 'Records between two times', () => fields, (value) => {
    const [from, until] = ['from', 'until'].map((name) => value(name) && positionAt(fromInput(value(name))));
    return { ...JUMP, from, until, order: from ? 'oldest' : null };
  });
}

/**
 * @param {Page} page
 * @param {number} partitions
 * @param {Selection} selection
 */
function byOffset(page, partitions, selection) {
  const choices = Array.from({ length: partitions }, (_, partition) => [`${partition}`, `${partition}`]);
  const fields = [
    field('Offset', 'offset', {
      required: true, inputmode: 'numeric', pattern: String.raw`\s*\d+\s*`, title: 'Digits only',
    }),
    partitions > 1 && choice('Partition', 'partition', [...choices, ['', 'Each']],
      { value: selection.partition?.split(',')[0] ?? '0' }),
  ];
  return ask(page, 'Records from an offset', () => fields, (value) => {
    return { ...JUMP, from: value('offset').trim(), partition: value('partition') };
  });
}

/**
 * @param {Page} page
 * @param {string} topic
 */
function byGroup(page, topic) {
  /** @type {string[]} */
  let groups = [];
  // The list only suggests names, so the form works without it.
  api.get('/groups', { query: { topic }, signal: page.signal }).then(({ items }) => {
    groups = items.map((item) => item.group);
    redraw();
  }, () => {});
  const fields = () => [
    field('Group', 'group', { required: true, list: 'groups', hint: 'Lists the records that the group has not read yet.' }),
    h('datalist', { id: 'groups' }, groups.map((group) => h('option', { value: group, label: shown(group) }))),
  ];
  return ask(page, 'Records from a group’s position', fields, async (value) => {
    // A read takes a misspelt name for a group that has read nothing.
    await api.get('/groups/{group}', { path: { group: value('group') }, signal: page.signal });
    return { ...JUMP, from: `group:${value('group')}` };
  });
}

/**
 * Opens a form whose answer changes the page's address.
 * @param {Page} page
 * @param {string} title
 * @param {() => Child} fields
 * @param {(value: (name: string) => string) => Changes | Promise<Changes>} changes
 */
function ask(page, title, fields, changes) {
  /** @type {Error | undefined} */
  let error;
  return dialog(title, (close) => h('form.form', {
    onsubmit: async (event) => {
      event.preventDefault();
      const form = new FormData(/** @type {HTMLFormElement} */ (event.currentTarget));
      try {
        page.set({ ...await changes((name) => String(form.get(name) ?? '')), record: null }, { push: true });
        close();
      } catch (thrown) {
        error = asError(thrown);
      }
    },
  }, fields(), error && failure(error), h('div.row.buttons', button('Cancel', close), h('button.main', { type: 'submit' }, 'Show'))));
}
