// Gives the key, the value and the headers of a record as text and fields.

import { bytesOf, hexOf, textOf } from './bytes.js';
import { fieldsOf, headerField } from './fields.js';

/** @import { Content } from './bytes.js' */
/** @import { Field } from './fields.js' */
/** @import { Row } from './listing.js' */

/**
 * @typedef {object} Part A key or a value.
 * @property {Content} content
 * @property {number} size Its true number of bytes.
 * @property {boolean} isCut Whether `content` is only its beginning.
 * @property {boolean} isBinary Whether it is not UTF-8.
 * @property {string} text
 * @property {Field[] | null} fields Null unless it is a JSON object or array.
 */

/** Bytes of a binary key or value that one line shows. */
const LINE_BYTES = 64;

/**
 * @param {Row} row
 * @param {'key' | 'value'} root
 * @returns {Part}
 */
export function partOf(row, root) {
  // The console never asks the API to decode a value.
  const content = /** @type {Content} */ (row[root]);
  const isCut = row.cut?.includes(root) ?? false;
  const text = textOf(content ?? '');
  const isBinary = content !== null && typeof content !== 'string';
  const size = row.size?.[root] ?? bytesOf(content ?? '').length;
  return { content, size, isCut, isBinary, text, fields: isBinary ? null : fieldsOf(root, text, isCut) };
}

/**
 * Returns a record's headers, each with the name that a filter has for it.
 * @param {Row} row
 */
export function headersOf(row) {
  return row.headers.map(({ key, value }) => ({ key, value, name: headerField(textOf(key ?? '')) }));
}

/**
 * Returns the content for one line: text as it is, and the first bytes of anything else in hex.
 * @param {Content} content
 */
export function lineOf(content) {
  if (content === null || typeof content === 'string') return content ?? 'null';
  const bytes = bytesOf(content);
  return hexOf(bytes.subarray(0, LINE_BYTES)) + (bytes.length > LINE_BYTES ? ' …' : '');
}
