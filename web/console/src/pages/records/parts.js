// Gives the key, the value and the headers of a record as text and fields.

import { bytesOf, textOf } from './bytes.js';
import { fieldsOf, headerField } from './fields.js';
import { readingOf } from './readings.js';

/** @import { Content } from './bytes.js' */
/** @import { Field } from './fields.js' */
/** @import { Row } from './listing.js' */
/** @import { Reading } from './readings.js' */

/**
 * @typedef {object} Part A key or a value.
 * @property {Content} content
 * @property {number} size Its true number of bytes.
 * @property {boolean} isCut Whether `content` is only its beginning.
 * @property {Reading} reading
 * @property {string} text The content as text, however it is read.
 * @property {Field[] | null} fields Null unless it is a JSON object or array.
 */

/**
 * @param {Row} row
 * @param {'key' | 'value'} root
 * @param {string} [form] How the user has chosen to read it.
 * @returns {Part}
 */
export function partOf(row, root, form) {
  // The console never asks the API to decode a value.
  const content = /** @type {Content} */ (row[root]);
  const isCut = row.cut?.includes(root) ?? false;
  const text = textOf(content ?? '');
  const reading = readingOf(content, form, isCut);
  const size = row.size?.[root] ?? bytesOf(content ?? '').length;
  return { content, size, isCut, reading, text, fields: reading.form === 'text' ? fieldsOf(root, text, isCut) : null };
}

/**
 * Returns a record's headers, each with the name that a filter has for it.
 * @param {Row} row
 */
export function headersOf(row) {
  return row.headers.map(({ key, value }, at) => {
    const isCut = at === row.headers.length - 1 && row.cut?.includes('headers');
    return { key: textOf(key ?? ''), value, reading: readingOf(value, '', isCut), name: headerField(textOf(key ?? '')) };
  });
}
