// Turns a record into the texts of a form, and those texts into a record. A text that was not edited gives the original
// bytes, and an edit changes only the bytes that were edited. A form cannot hold every character, so a key or headers
// with such characters are written with escapes. Other texts are taken literally.

import { Verbatim } from '../../kit/json.js';
import { escaped, shown, unescaped } from '../../kit/text.js';
import { base64Of, bytesOf, hexOf, parseHex, textOf } from './bytes.js';
import { compact } from './json.js';
import { encoded, readingOf, TYPES } from './readings.js';

/** @import { Content } from './bytes.js' */
/** @import { Encodings } from './encoding.js' */
/** @import { Forms } from './forms.js' */
/** @import { Row } from './listing.js' */

/** @typedef {{ json: Verbatim, schema: string, subject: string, message?: string }} ToEncode JSON that the broker encodes. */

/** A text area is slow with more. */
const EDITED_BYTES_MAX = 64 << 10;

/** @param {Row} [original] @param {Forms} [forms] How the user reads the topic. @param {Encodings} [encodings] */
export function draftOf(original, forms = { key: '', value: '' }, encodings = {}) {
  const draft = plainDraftOf(original, forms);
  /** @param {'key' | 'value'} root */
  const jsonOf = (root) => {
    if (forms[root] || !original) return forms[root] ? undefined : encodings[root]?.example;
    const json = original[`${root}_decoded`]?.text;
    return json === undefined || json.length > EDITED_BYTES_MAX ? undefined : encodings[root]?.laidOut(json);
  };
  /** An edited record of Protobuf keeps its message. @param {'key' | 'value'} root */
  const messageOf = (root) => (encodings[root]?.isProtobuf ? original?.[`${root}_decoded`]?.record_name : undefined);
  const [key, value] = [jsonOf('key'), jsonOf('value')];
  return {
    ...draft,
    ...(key !== undefined && { key, type: 'schema' }),
    ...(value !== undefined && { value, form: 'schema' }),
    subjects: { key: encodings.key?.subject ?? '', value: encodings.value?.subject ?? '' },
    messages: { key: messageOf('key'), value: messageOf('value') },
  };
}

/** @param {Row | undefined} original @param {Forms} forms */
function plainDraftOf(original, forms) {
  const content = original ? /** @type {Content} */ (original.value) : '';
  const size = bytesOf(content ?? '').length;
  const [key, headers] = [original?.key ?? null, original?.headers ?? []];
  const escapes = { key: typeof key === 'string' && shown(key) !== key, headers: headers.some(needsEscapes) };
  // A text area turns every line end into a line feed.
  const [lineEnd = '\n', ...otherEnds] = new Set(typeof content === 'string' ? content.match(/\r\n?|\n/g) : []);
  const lines = headers.map((header) => headerLine(header, escapes.headers));
  const draft = { ...keyDraft(key, forms.key, escapes.key), headers: lines.join('\n'), size, escapes, lineEnd };
  const { form, text } = readingOf(content, forms.value);
  if (TYPES.has(form)) return { ...draft, form, value: text };
  if (!original && TYPES.has(forms.value)) return { ...draft, form: forms.value, value: '' };
  if (size > EDITED_BYTES_MAX) return { ...draft, form: 'large', value: '' };
  if (content === null) return { ...draft, form: 'null', value: '' };
  if (typeof content !== 'string' || otherEnds.length > 0) return { ...draft, lineEnd: '\n', form: 'hex', value: hexOf(bytesOf(content)) };
  return { ...draft, form: 'text', value: content.replace(/\r\n?/g, '\n') };
}

/** @param {Content} key @param {string} asked @param {boolean} hasEscapes */
function keyDraft(key, asked, hasEscapes) {
  if (key === null) return { key: '', type: asked || 'text' };
  const { form, text } = readingOf(key, asked);
  if (form === 'hex' || (form === 'text' && typeof key !== 'string')) return { key: hexOf(bytesOf(key)), type: 'hex' };
  return { key: hasEscapes ? escaped(text) : text, type: form };
}

/** Returns whether the form still has the original's key. @param {Record<string, string>} values @param {ReturnType<typeof draftOf>} draft */
export function isKeyKept(values, draft) {
  const { key = '', type } = values;
  return key === draft.key && (key === '' || !type || type === draft.type) && !asksForSchema(values, 'key');
}

/** Returns whether the form still has the original's value. @param {Record<string, string>} values @param {ReturnType<typeof draftOf>} draft */
export function isValueKept(values, draft) {
  const { value = '', form = '' } = values;
  return draft.form === 'large' || (form === draft.form && value === draft.value && !asksForSchema(values, 'value'));
}

/** Returns whether the user has chosen a version or a message. @param {Record<string, string>} values @param {'key' | 'value'} root */
function asksForSchema(values, root) {
  return (values[`${root}_version`] || 'latest') !== 'latest' || Boolean(values[`${root}_message`]);
}

/** @param {Record<string, string>} values @param {ReturnType<typeof draftOf>} draft @param {'key' | 'value'} root @returns {ToEncode} */
function toEncode(values, draft, root) {
  const json = compact(values[root] ?? '');
  if (json === null) throw new Error(`The ${root} is not valid JSON. Correct it, or store it in another way.`);
  const [schema, message] = [values[`${root}_version`] || 'latest', values[`${root}_message`]?.trim() || draft.messages[root]];
  return { json: new Verbatim(json), schema, subject: draft.subjects[root], message };
}

/** @param {unknown} part @returns {part is ToEncode} */
export function isToEncode(part) {
  return typeof part === 'object' && part !== null && 'schema' in part;
}

/**
 * Returns the key that the form describes. Throws an error that tells the user what to mend.
 * @param {Record<string, string>} values
 * @param {ReturnType<typeof draftOf>} draft
 * @param {Row} [original]
 */
export function keyOf(values, draft, original) {
  if (original && isKeyKept(values, draft)) return original.key;
  if (values.key && values.type === 'schema') return toEncode(values, draft, 'key');
  const { key, type = 'text' } = values;
  return key ? contentOf(type, type === 'text' && draft.escapes.key ? unescaped(key) : key, 'key') : null;
}

/**
 * Returns the record that the form describes. Throws an error that tells the user what to mend.
 * @param {Record<string, string>} values
 * @param {ReturnType<typeof draftOf>} draft
 * @param {Row} [original]
 */
export function recordOf(values, draft, original) {
  const { value = '', form = '', headers = '' } = values;
  const edited = () => (form === 'schema' ? toEncode(values, draft, 'value') : contentOf(form, value.replaceAll('\n', draft.lineEnd), 'value'));
  return {
    key: keyOf(values, draft, original),
    value: original && isValueKept(values, draft) ? original.value : edited(),
    headers: original && headers === draft.headers ? original.headers : headersOf(headers, original?.headers ?? [], draft.escapes.headers),
  };
}

/**
 * @param {string} form
 * @param {string} text
 * @param {'key' | 'value'} root
 * @returns {Content}
 */
function contentOf(form, text, root) {
  if (TYPES.has(form)) return { base64: base64Of(encoded(form, text)) };
  if (form !== 'hex') return form === 'null' ? null : text;
  const bytes = parseHex(text);
  if (!bytes) throw new Error(`The ${root} is not hex. Write two digits for each byte, as in 00 ff 1a.`);
  return { base64: base64Of(bytes) };
}

/**
 * @param {string} text
 * @param {Row['headers']} originals
 * @param {boolean} hasEscapes
 */
function headersOf(text, originals, hasEscapes) {
  const known = new Map(originals.map((header) => [headerLine(header, hasEscapes), header]));
  const read = (/** @type {string} */ part) => (hasEscapes ? unescaped(part) : part);
  return text.split('\n').filter((line) => line.trim() || (line && known.has(line))).map((line) => {
    const equals = line.indexOf('=');
    const [, written = '', form = ''] = /^(.+) \((\w+)\)$/.exec(line.slice(equals + 1)) ?? [];
    const value = () => (isBinary(form) ? contentOf(form, written, 'value') : read(line.slice(equals + 1)));
    const header = known.get(line) ?? (equals >= 0 && { key: read(line.slice(0, equals)), value: value() });
    if (!header) throw new Error(`The header “${line}” has no value. Write name=value.`);
    return header;
  });
}

/** Returns whether a header's line would be read as another header, unless it has escapes. @param {Row['headers'][number]} header */
function needsEscapes({ key, value }) {
  const [name, { form, text }] = [textOf(key ?? ''), readingOf(value)];
  const looksBinary = isBinary(/ \((\w+)\)$/.exec(text)?.[1] ?? '');
  return name.includes('=') || shown(name) !== name || (form === 'text' && (shown(text) !== text || looksBinary));
}

/** @param {Row['headers'][number]} header @param {boolean} hasEscapes */
function headerLine({ key, value }, hasEscapes) {
  const name = hasEscapes ? escaped(textOf(key ?? '')).replaceAll('=', '\\u003d') : textOf(key ?? '');
  if (value === null) return name;
  const { form, text } = readingOf(value);
  if (isBinary(form)) return `${name}=${form === 'hex' ? hexOf(bytesOf(value)) : text} (${form})`;
  return `${name}=${hasEscapes ? escaped(text).replace(/ \((?=\w+\)$)/, ' \\u0028') : text}`;
}

/** @param {string} form */
function isBinary(form) {
  return form === 'hex' || TYPES.has(form);
}
