// The page SQL: a field for a query, and the rows of its answer.

import { api, ApiError, asError } from '../../kit/api.js';
import { button, command, valueOf } from '../../kit/controls.js';
import { h, styles } from '../../kit/dom.js';
import { area } from '../../kit/fields.js';
import { count, duration, plural } from '../../kit/format.js';
import { card, cardWith, header, warning } from '../../kit/layout.js';
import { commandLine } from '../../kit/shell.js';
import { empty, failure } from '../../kit/states.js';
import { localTable } from '../../kit/table.js';
import { shown } from '../../kit/text.js';

/** @import { Schemas } from '../../kit/api.js' */
/** @import { Page } from '../../kit/page.js' */
/** @typedef {{ sql: string, answer: Schemas['SqlAnswer'], tookMs: number }} Answered */

await styles(new URL('sql.css', import.meta.url));

const EXAMPLE = 'SELECT status, count(*) AS orders\nFROM orders\nGROUP BY status';
const NUMBER = /^(BIGINT|DOUBLE|DECIMAL\([\d, ]*\))$/;
/** A longer cell ends with the number of characters that are left out. */
const CELL_LENGTH_MAX = 2000;

/** @param {Page} page */
export default function sql(page) {
  // A link only fills the field, so that opening it costs the cluster nothing.
  let linked = page.get('sql');
  let typed = linked;
  /** @type {AbortController | undefined} */
  let running;
  /** @type {Answered | Error | undefined} */
  let outcome;

  page.onQuery(() => {
    if (page.get('sql') === linked) return;
    typed = linked = page.get('sql');
    running?.abort();
    outcome = undefined;
  });
  page.onKey('Escape', () => Boolean(running) && running?.abort());

  async function run() {
    if (running || !typed.trim()) return;
    const [text, began] = [typed, performance.now()];
    page.set({ sql: (linked = text), cursor: null }, { push: page.get('sql') !== text });
    running = new AbortController();
    outcome = undefined;
    const signal = AbortSignal.any([running.signal, page.signal]);
    try {
      const answer = await api.post('/sql', { body: { sql: text, as_text: true }, signal });
      outcome = { sql: text, answer, tookMs: performance.now() - began };
    } catch (error) {
      outcome = signal.aborted ? undefined : asError(error);
    }
    running = undefined;
  }

  return () => [
    header('SQL'),
    card(null, h('div.form.pad',
      area('Query', 'sql', {
        rows: Math.min(20, Math.max(6, typed.split('\n').length + 1)),
        value: typed,
        placeholder: EXAMPLE,
        oninput: (event) => (typed = valueOf(event)),
        onkeydown: (event) => event.key === 'Enter' && (event.ctrlKey || event.metaKey) && run(),
      }),
      h('div.row',
        running
          ? button('Stop', () => running?.abort(), { key: 'Esc' })
          : button('Run', run, { main: true, key: 'Ctrl ↵', disabled: !typed.trim() && 'Type a query first.' }),
        h('span.dim', { role: 'status' }, running ? 'Running…' : outcome && !(outcome instanceof Error) && summary(outcome))))),
    outcome instanceof Error ? card(null, mistake(outcome)) : outcome ? result(page, outcome) : !running && card(null, empty(
      'Ask your topics', 'A topic is a table, with a column for each field of its values. A query only reads, with your permissions.')),
  ];
}

/** @param {Answered} answered */
function summary({ answer, tookMs }) {
  return `${answer.is_cut ? 'The first ' : ''}${plural(answer.rows.length, 'row')} in ${duration(tookMs)}`;
}

/** @param {Error} error */
function mistake(error) {
  if (!(error instanceof ApiError)) return failure(error);
  if (error.status === 0) return failure(new Error('The broker that serves this console does not answer.'));
  const place = /** @type {Schemas['Error'] | undefined} */ (error.body)?.error?.place;
  return [
    failure(error, place && `It is in line ${place.line}, column ${place.column}.`),
    place && h('pre.sql-excerpt', { tabindex: 0 }, shown(place.excerpt, { lines: true })),
  ];
}

/** @param {Page} page @param {Answered} answered */
function result(page, { sql: text, answer: { columns, rows, is_cut: isCut } }) {
  return [
    isCut && warning('There are more rows than these. Narrow the query, or get all with the command below.'),
    card(null, localTable(page, rows.map((cells, number) => ({ cells, number })), {
      label: 'Rows',
      key: (row) => row.number,
      empty: empty('No rows'),
      columns: columns.map(({ name, type }, at) => ({ title: shown(name), right: NUMBER.test(type), cell: (row) => cell(row.cells[at]) })),
    })),
    cardWith('On the command line', null, h('div.pad', command(commandLine('sql', [text])))),
  ];
}

/** @param {unknown} value A text, or null. */
function cell(value) {
  if (typeof value !== 'string') return h('i.dim', 'NULL');
  const more = value.length - CELL_LENGTH_MAX;
  return h('div.wrap.sql-cell', shown(value.slice(0, CELL_LENGTH_MAX)), more > 0 && h('span.dim', ` … ${count(more)} more characters`));
}
