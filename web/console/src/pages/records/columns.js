// Chooses the list's columns from the fields of its first records, and finds the content of each cell.

import { contentOf, normalized, SYNTAX } from './fields.js';
import { headersOf, partOf } from './parts.js';

/** @import { Forms } from './forms.js' */
/** @import { Row } from './listing.js' */
/** @import { Reading } from './readings.js' */

/**
 * @typedef {object} Column
 * @property {string} name The field, as a filter names it.
 * @property {string} title
 * @property {number} width In characters.
 * @property {boolean} isNumber
 */
/**
 * @typedef {object} Cell
 * @property {string} text
 * @property {'text' | 'number' | 'other'} kind `other` is an object, an array, null, or bytes in hex.
 * @property {string} [type] The type as which bytes were read, if they are a number or a UUID.
 */
/**
 * @typedef {object} Preset The columns of a topic whose records are known.
 * @property {Map<string, string>} titles The title of each field. Their cells leave out null.
 * @property {(name: string, text: string) => string | undefined} tone Returns a class for a cell.
 */

/** The columns come from this many records. */
export const SAMPLE_ROWS = 100;
const FIELDS_AT_FIRST = 8;
const COLUMNS_MAX = 32;
const OFFERED_MAX = 200;
const OFFERED_DEPTH_MAX = 3;
const WIDTH_MAX = 44;
/** Width of the tag that names a type. */
const TAG_CHARS = 8;

/**
 * Returns the key, the value and all fields of a record, by name. Of fields with one name, the first counts.
 * @param {Row} row
 * @param {Forms} [forms]
 */
export function cellsOf(row, forms) {
  /** @type {Map<string, Cell>} */
  const cells = new Map();
  /** @type {(name: string, cell: Cell) => unknown} */
  const add = (name, cell) => cells.has(name) || cells.set(name, cell);
  const parts = { key: partOf(row, 'key', forms?.key), value: partOf(row, 'value', forms?.value) };
  for (const [root, { reading, text, fields }] of Object.entries(parts)) {
    add(root, cellOf(reading));
    for (const field of fields ?? []) {
      const content = contentOf(text, field);
      const isOther = field.kind === 'open' || (field.kind === 'word' && content === 'null');
      add(field.name, { text: content, kind: field.kind === 'number' ? 'number' : isOther ? 'other' : 'text' });
    }
  }
  for (const { name, reading } of headersOf(row)) add(name, cellOf(reading));
  return { cells, ...parts };
}

/** @param {Reading} reading @returns {Cell} */
function cellOf({ form, text }) {
  if (form === 'null' || form === 'hex') return { text, kind: 'other' };
  return { text, kind: 'text', type: form === 'text' ? undefined : form };
}

/**
 * Returns the columns, and the names of all that can be chosen.
 * @param {Row[]} sample
 * @param {string} chosen The names in the page's address. If there are none, they come from the sample.
 * @param {string[]} filtered The fields that the filter names.
 * @param {Preset} [preset]
 * @param {Forms} [forms]
 */
export function columnsOf(sample, chosen, filtered, preset, forms) {
  const records = sample.map((row) => cellsOf(row, forms));
  const asked = Array.from(chosen.matchAll(new RegExp(SYNTAX.field, 'g')), ([name]) => normalized(name));
  const names = [...new Set(chosen ? asked : (preset?.titles.keys() ?? fitting(records, filtered)))].slice(0, COLUMNS_MAX);
  const columns = names.map((name) => {
    const title = preset?.titles.get(name) ?? titleOf(name);
    const cells = records.flatMap((record) => record.cells.get(name) ?? []);
    const width = Math.min(WIDTH_MAX, Math.max(4, title.length, ...cells.map((cell) => cell.text.length + (cell.type ? TAG_CHARS : 0))));
    const kinds = new Set(cells.map((cell) => cell.kind));
    return { name, title, width, isNumber: kinds.has('number') && !kinds.has('text') };
  });
  const found = records.flatMap((record) => [
    ...[record.key, record.value].flatMap((part) => part.fields ?? []).filter(isOffered).map((field) => field.name),
    ...[...record.cells.keys()].filter((name) => name.startsWith('header.')),
  ]);
  const offered = [...new Set(['key', 'value', ...found])].slice(0, OFFERED_MAX);
  return { columns, offered: [...new Set([...offered, ...names])] };
}

/**
 * Returns the key, unless no record has one, and the fields that at least half of the values have. Values of many
 * shapes are shown whole.
 * @param {ReturnType<typeof cellsOf>[]} records
 * @param {string[]} filtered
 */
function fitting(records, filtered) {
  /** @type {Map<string, number>} */
  const counts = new Map();
  for (const { value } of records) {
    const members = (value.fields ?? []).filter((field) => field.depth === 1 && isOffered(field));
    for (const name of new Set(members.map((field) => field.name))) counts.set(name, (counts.get(name) ?? 0) + 1);
  }
  const values = records.filter(({ value }) => value.content !== null).length;
  const common = [...counts].flatMap(([name, count]) => (count * 2 >= values ? [name] : []));
  const named = filtered.filter((name) => name !== 'value' && records.some(({ cells }) => cells.has(name)));
  return [
    ...(records.some(({ key }) => key.content !== null) ? ['key'] : []),
    ...named,
    ...(common.length > 0 ? common.slice(0, FIELDS_AT_FIRST) : ['value']),
  ];
}

/** Elements of arrays are not offered: there can be thousands. @param {{name: string, depth: number}} field */
function isOffered({ name, depth }) {
  return depth <= OFFERED_DEPTH_MAX && !/\[\d+\]/.test(name);
}

/** @param {string} name */
function titleOf(name) {
  if (name === 'key') return 'Key';
  return name === 'value' ? 'Value' : name.replace(/^value/, '');
}
