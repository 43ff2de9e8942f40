// Tables. Their filter, order and page are part of the address.

import { go } from './address.js';
import { button } from './controls.js';
import { h } from './dom.js';
import { count } from './format.js';
import { empty } from './states.js';
import { shown } from './text.js';

/** @import { Child } from './dom.js' */
/** @import { Page } from './page.js' */
/**
 * @template Row
 * @typedef {object} Column
 * @property {string} title Empty for a column of buttons.
 * @property {(row: Row) => Child} cell
 * @property {boolean} [right] For numbers. The first click sorts such a column downwards.
 * @property {boolean} [wide] Left out on narrow screens.
 * @property {string} [sort] The column's name in `sort`, if the table can be sorted by it.
 * @property {(row: Row) => string | number | bigint | null | undefined} [by] The value that `localTable` sorts by.
 */
/**
 * @template Row
 * @typedef {object} Spec
 * @property {string} label The table's name for screen readers.
 * @property {(Column<Row> | false)[]} columns
 * @property {(row: Row) => string | number} key
 * @property {(row: Row) => string | undefined} [href] What a click on the row opens.
 * @property {Child} [empty] Shown if there are no rows.
 * @property {string} [sort] The order at first: a column's `sort`, after `-` if downwards.
 * @property {string} [prefix] Put before `match`, `sort` and `cursor` in the query, for a second table of a page.
 * @property {(row: Row) => string} [text] The text that the filter of `localTable` searches; by default the key.
 */

export const PAGE_ROWS = 50;
const ALPHABET = new Intl.Collator('en', { numeric: true });

/** A table of all `rows`, in their order. @template Row @param {readonly Row[]} rows @param {Spec<Row>} spec */
export function table(rows, spec) {
  return draw(rows, spec, (column) => heading(column, column.title));
}

/**
 * Returns the parameters with which the API gives the page of a list that the address asks for.
 * @template {string} Sort
 * @param {Page} page @param {Sort} sort The order at first.
 */
export function listQuery(page, sort, prefix = '') {
  return {
    match: page.get(`${prefix}match`),
    sort: /** @type {Sort} */ (page.get(`${prefix}sort`, sort)),
    cursor: page.get(`${prefix}cursor`),
    limit: PAGE_ROWS,
  };
}

/** @type {WeakMap<Page, Map<string, string>>} For each cursor that the user reached with Next, the one before it. */
const trails = new WeakMap();

/**
 * A table of one page of a list that the API filters and sorts.
 * @template Row
 * @param {Page} page @param {{ items: readonly Row[], total: number, cursor?: string | null }} list @param {Spec<Row>} spec
 */
export function listTable(page, { items, total, cursor: next }, spec) {
  const name = `${spec.prefix ?? ''}cursor`;
  const cursor = page.get(name);
  const trail = trails.get(page) ?? new Map();
  trails.set(page, trail);
  const forward = () => {
    trail.set(name + next, cursor);
    page.set({ [name]: next }, { push: true });
  };
  const back = () => page.set({ [name]: trail.get(name + cursor) }, { push: true });
  return [
    sortable(page, items, spec),
    pager(`${count(items.length)} of ${count(total)}`, cursor ? back : undefined, next ? forward : undefined),
  ];
}

/** A table that is filtered, sorted and paged in the browser. @template Row @param {Page} page @param {readonly Row[]} rows @param {Spec<Row>} spec */
export function localTable(page, rows, spec) {
  const { match, sort, cursor } = listQuery(page, spec.sort ?? '', spec.prefix);
  const chosen = arranged(rows, spec, match, sort);
  const pages = Math.ceil(chosen.length / PAGE_ROWS);
  const first = Math.max(0, Math.min(Math.floor(Number(cursor) / PAGE_ROWS) || 0, pages - 1)) * PAGE_ROWS;
  const end = Math.min(first + PAGE_ROWS, chosen.length);
  /** @param {number} row */
  const turnTo = (row) => () => page.set({ [`${spec.prefix ?? ''}cursor`]: row || null }, { push: true });
  return [
    sortable(page, chosen.slice(first, end), spec),
    pager(
      `${count(first + 1)} to ${count(end)} of ${count(chosen.length)}`,
      first > 0 ? turnTo(first - PAGE_ROWS) : undefined,
      end < chosen.length ? turnTo(end) : undefined,
    ),
  ];
}

/**
 * Filters and sorts rows. Unknown values come last in both directions.
 * @template Row
 * @param {readonly Row[]} rows @param {Spec<Row>} spec @param {string} match @param {string} sort
 */
export function arranged(rows, { columns, key, text = (row) => String(key(row)) }, match, sort) {
  const chosen = rows.filter((row) => !match || text(row).toLowerCase().includes(match.toLowerCase()));
  const by = columns.filter((column) => column !== false).find((column) => column.sort === sort.replace(/^-/, ''))?.by;
  const direction = sort.startsWith('-') ? -1 : 1;
  return !by ? chosen : chosen.sort((one, other) => {
    const [a, b] = [by(one) ?? null, by(other) ?? null];
    if (a === null || b === null) return Number(a === null) - Number(b === null);
    if (typeof a === 'string' || typeof b === 'string') return direction * ALPHABET.compare(String(a), String(b));
    return direction * (Number(a > b) - Number(a < b));
  });
}

/** @template Row @param {Page} page @param {readonly Row[]} rows @param {Spec<Row>} spec */
function sortable(page, rows, spec) {
  const { prefix = '' } = spec;
  const { match, sort } = listQuery(page, spec.sort ?? '', prefix);
  if (match && rows.length === 0) return empty('Nothing matches the filter', h('code', shown(match)));
  return draw(rows, spec, (column) => {
    if (!column.sort) return heading(column, column.title);
    const order = { [column.sort]: 'ascending', [`-${column.sort}`]: 'descending' }[sort];
    const downwards = order ? order === 'ascending' : column.right;
    const onclick = () => page.set({ [`${prefix}sort`]: `${downwards ? '-' : ''}${column.sort}`, [`${prefix}cursor`]: null });
    return heading(column, h('button.sort', { type: 'button', onclick }, column.title), order);
  });
}

/** @template Row @param {Column<Row>} column @param {Child} content @param {string} [order] */
function heading(column, content, order) {
  return h('th', { scope: 'col', class: classes(column), 'aria-sort': order }, content || h('span.hidden', 'Actions'));
}

/** @template Row @param {readonly Row[]} rows @param {Spec<Row>} spec @param {(column: Column<Row>) => Child} head */
function draw(rows, spec, head) {
  if (rows.length === 0 && spec.empty) return spec.empty;
  const columns = spec.columns.filter((column) => column !== false);
  return h('div.scroll', { tabindex: 0, role: 'group', 'aria-label': spec.label },
    h('table', { 'aria-label': spec.label },
      h('thead', h('tr', columns.map(head))),
      h('tbody', rows.map((row) => {
        const href = spec.href?.(row);
        return h('tr', { key: spec.key(row), class: href && 'opens', onclick: href ? (event) => open(event, href) : undefined },
          columns.map((column, index) => h('td', { class: classes(column) },
            href && index === 0 ? h('a.open', { href }, column.cell(row)) : column.cell(row))));
      }))));
}

/** Opens a row, unless the click was on a control or selected text. @param {MouseEvent} event @param {string} href */
function open(event, href) {
  const onControl = /** @type {Element} */ (event.target).closest('a, button, input, select, label, [popover]');
  if (!onControl && getSelection()?.isCollapsed) go(href);
}

/** @param {{ right?: boolean, wide?: boolean }} column */
function classes({ right, wide }) {
  return [right && 'r', wide && 'wide'].filter(Boolean).join(' ');
}

/** @param {string} text @param {(() => void) | undefined} back @param {(() => void) | undefined} forward */
function pager(text, back, forward) {
  return (back || forward) && h('div.pager.row',
    h('span.dim', text),
    button('Previous', () => back?.(), { end: true, disabled: !back && 'This is the first page.' }),
    button('Next', () => forward?.(), { disabled: !forward && 'This is the last page.' }));
}
