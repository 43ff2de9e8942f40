// Turns a record into the texts of a form, and those texts into a record. A text that was not edited gives the original
// bytes: a form cannot hold all of them, and it rewrites line ends.

import { shown } from '../../kit/text.js';
import { base64Of, bytesOf, hexOf, parseHex, textOf } from './bytes.js';

/** @import { Content } from './bytes.js' */
/** @import { Row } from './listing.js' */

/** A text area is slow with more. */
const EDITED_BYTES_MAX = 64 << 10;

/** @param {Row} [original] */
export function draftOf(original) {
  const content = original ? /** @type {Content} */ (original.value) : '';
  const size = bytesOf(content ?? '').length;
  const draft = { key: lineOf(original?.key), headers: (original?.headers ?? []).map(headerLine).join('\n'), size };
  if (size > EDITED_BYTES_MAX) return { ...draft, form: 'large', value: '' };
  if (content === null) return { ...draft, form: 'null', value: '' };
  if (typeof content !== 'string') return { ...draft, form: 'hex', value: hexOf(bytesOf(content)) };
  return { ...draft, form: 'text', value: content.replace(/\r\n?/g, '\n') };
}

/**
 * Returns the record that the form describes. Throws an error that tells the user what to mend.
 * @param {Record<string, string>} values
 * @param {ReturnType<typeof draftOf>} draft
 * @param {Row} [original]
 */
export function recordOf({ key = '', value = '', form = '', headers = '' }, draft, original) {
  const isValueKept = draft.form === 'large' || (form === draft.form && value === draft.value);
  return {
    key: original && key === draft.key ? original.key : key || null,
    value: original && isValueKept ? original.value : contentOf(form, value),
    headers: original && headers === draft.headers ? original.headers : headersOf(headers, original?.headers ?? []),
  };
}

/**
 * @param {string} form
 * @param {string} text
 * @returns {Content}
 */
function contentOf(form, text) {
  if (form !== 'hex') return form === 'null' ? null : text;
  const bytes = parseHex(text);
  if (!bytes) throw new Error('The value is not hex. Write two digits for each byte, as in 00 ff 1a.');
  return { base64: base64Of(bytes) };
}

/**
 * @param {string} text
 * @param {Row['headers']} originals
 */
function headersOf(text, originals) {
  const known = new Map(originals.map((header) => [headerLine(header), header]));
  return text.split('\n').filter((line) => line.trim()).map((line) => {
    const equals = line.indexOf('=');
    const header = known.get(line) ?? (equals >= 0 && { key: line.slice(0, equals), value: line.slice(equals + 1) });
    if (!header) throw new Error(`The header “${line}” has no value. Write name=value.`);
    return header;
  });
}

/** @param {Row['headers'][number]} header */
function headerLine({ key, value }) {
  return value === null ? lineOf(key) : `${lineOf(key)}=${lineOf(value)}`;
}

/** @param {Content | undefined} content */
function lineOf(content) {
  return shown(textOf(content ?? ''));
}
