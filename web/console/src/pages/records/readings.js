// Reads a key, a value or a header as text, as hex, or as a number in the bytes of Kafka's serializers for Java.
// Filters have the same rules, in client/notation/src/binary.rs.

import { bytesOf, hexOf, parseHex, textOf } from './bytes.js';

/** @import { Content } from './bytes.js' */

/**
 * @typedef {object} Reading
 * @property {string} form `null`, `text`, `hex`, or a name in `TYPES`.
 * @property {string} text
 */
/**
 * @typedef {object} Type
 * @property {number} size
 * @property {(view: DataView) => string} read
 * @property {(view: DataView, text: string) => void} write
 */

/** @type {Map<string, Type>} By the name that follows `as` in a filter. */
export const TYPES = new Map([
  ['short', { size: 2, read: (view) => `${view.getInt16(0)}`, write: (view, text) => view.setInt16(0, Number(text)) }],
  ['int', { size: 4, read: (view) => `${view.getInt32(0)}`, write: (view, text) => view.setInt32(0, Number(text)) }],
  ['long', { size: 8, read: (view) => `${view.getBigInt64(0)}`, write: (view, text) => view.setBigInt64(0, BigInt(text)) }],
  ['float', { size: 4, read: (view) => shortest(view.getFloat32(0)), write: (view, text) => view.setFloat32(0, Number(text)) }],
  ['double', { size: 8, read: (view) => `${view.getFloat64(0)}`, write: (view, text) => view.setFloat64(0, Number(text)) }],
  ['uuid', {
    size: 16,
    read: (view) => hexOf(new Uint8Array(view.buffer)).replaceAll(' ', '').replace(/^(.{8})(.{4})(.{4})(.{4})/, '$1-$2-$3-$4-'),
    write: (view, text) => new Uint8Array(view.buffer).set(parseHex(text.replaceAll('-', '')) ?? []),
  }],
]);
/** The choices of a type, for a menu. */
export const TYPE_CHOICES = [...TYPES].map(([name, { size }]) => [name, `${titleOf(name)}, ${size} bytes`]);
/** The types that are assumed for bytes that are not text. Each has another size. */
const GUESSED = ['short', 'int', 'long', 'uuid'];
const SIZE_MAX = 16;
/** Bytes that one line shows in hex. */
const LINE_BYTES = 64;

/**
 * Reads `content` in the form that was `asked` for. Without one, or if the type has another size, reads it as it seems.
 * @param {Content} content @param {string} [asked] @param {boolean} [isCut] Whether `content` is only a beginning.
 * @returns {Reading}
 */
export function readingOf(content, asked = '', isCut = false) {
  if (content === null) return { form: 'null', text: 'null' };
  const isUtf8 = typeof content === 'string';
  if (asked === 'text' || (isUtf8 && asked !== 'hex' && content.length > SIZE_MAX)) return { form: 'text', text: textOf(content) };
  const bytes = bytesOf(content);
  const isText = isUtf8 && !/(?![\t\n\r])\p{Cc}/u.test(content);
  for (const form of asked === 'hex' || isCut ? [] : [asked, ...(isText ? [] : GUESSED)]) {
    const type = TYPES.get(form);
    if (type?.size === bytes.length) return { form, text: type.read(new DataView(bytes.buffer)) };
  }
  if (isUtf8 && asked !== 'hex') return { form: 'text', text: content };
  return { form: 'hex', text: hexOf(bytes.subarray(0, LINE_BYTES)) + (bytes.length > LINE_BYTES ? ' …' : '') };
}

/** Returns the double that a long of this size more likely is, if there is one. @param {Content} content */
export function likelyDouble(content) {
  const { form, text } = readingOf(content, 'double');
  return form === 'double' && Math.abs(Number(text)) > 1e-6 && Math.abs(Number(text)) < 1e12 ? text : undefined;
}

/** Returns the bytes of a number or a UUID. Throws an error that tells the user what to mend. @param {string} form @param {string} written */
export function encoded(form, written) {
  const [type, text] = [TYPES.get(form), written.trim().toLowerCase()];
  const isFloating = form === 'float' || form === 'double';
  const syntax = form === 'uuid' ? /^[\da-f-]{36}$/ : isFloating ? /^-?\d*\.?\d+(e[+-]?\d+)?$/ : /^-?\d+$/;
  if (type && syntax.test(text) && (form !== 'uuid' || text.split('-').length === 5)) {
    const view = new DataView(new ArrayBuffer(type.size));
    type.write(view, text);
    // A number that is too large wraps around, or becomes infinite.
    if (isFloating ? Number.isFinite(Number(type.read(view))) : type.read(view) === text) return new Uint8Array(view.buffer);
  }
  throw new Error(`“${written}” cannot be stored as ${titleOf(form)}. Correct it, or choose another type.`);
}

/** @param {string} form */
export function titleOf(form) {
  return form === 'uuid' ? 'UUID' : form.replace(/^./, (first) => first.toUpperCase());
}

/** Writes a float with the fewest digits that tell it from its neighbours. @param {number} float */
function shortest(float) {
  const tries = Array.from({ length: 9 }, (_, at) => Number(float.toPrecision(at + 1)));
  return `${tries.find((number) => Math.fround(number) === float) ?? float}`;
}
