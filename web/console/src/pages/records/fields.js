// Finds the fields of a JSON key or value, and names them as a filter does: `value.customer.id`, `value.items[0]`.

import { tokenize, unquote } from './json.js';

/** @import { Kind, Token } from './json.js' */

/**
 * @typedef {object} Field
 * @property {string} name
 * @property {number} depth 1 for a member of the outermost object or array.
 * @property {Kind} kind Kind of its first token.
 * @property {number} at Index in the JSON text at which its content begins.
 * @property {number} end Index after its content.
 */

/** A filter's paths are not longer either. */
const DEPTH_MAX = 32;
const QUOTED = String.raw`"(?:[^"]|"")*"|'(?:[^']|'')*'`;
/** A bare name must not begin with a quote. Otherwise each quoted step could match in two ways, in exponential time. */
const STEP = String.raw`\.(${QUOTED}|(?!["'])[^\s().[=<>!~,]+)|\[(${QUOTED}|(?!["'])[^\s\]]*)\]`;
const HEADER = String.raw`headers?\.(?:${QUOTED}|[^\s()=<>!~,]+)`;
/** Sources of regular expressions for the parts of a filter. */
export const SYNTAX = { quoted: QUOTED, field: `${HEADER}|(?:key|value)(?:${STEP})*` };

/**
 * Returns all fields of `text` in their order, each object before its members. Returns null unless the text is a JSON
 * object or array.
 * @param {'key' | 'value'} root
 * @param {string} text
 * @param {boolean} isCut
 */
export function fieldsOf(root, text, isCut) {
  const tokens = tokenize(text, isCut);
  if (tokens?.[0]?.kind !== 'open') return null;
  /** @type {Field[]} */
  const fields = [];
  /** @type {{field: Field, elements: number}[]} The objects and arrays around the current token. */
  const around = [];
  /** @type {Token | null} */
  let label = null;
  for (const token of tokens) {
    if (token.depth > DEPTH_MAX || token.kind === 'comma' || token.kind === 'colon') continue;
    const parent = around.at(-1);
    if (token.kind === 'name') {
      label = token;
    } else if (token.kind === 'close') {
      if (parent) parent.field.end = token.at + 1;
      around.pop();
    } else {
      const name = parent ? parent.field.name + stepOf(label ? unquote(label.text) : `${parent.elements++}`) : root;
      const end = token.kind === 'open' ? text.length : token.at + token.text.length;
      const field = { name, depth: token.depth, kind: token.kind, at: token.at, end };
      if (parent) fields.push(field);
      if (token.kind === 'open') around.push({ field, elements: 0 });
      label = null;
    }
  }
  return fields;
}

/**
 * Returns the content of a field: a string without its quotes and escapes, anything else as it is written.
 * @param {string} text
 * @param {Field} field
 */
export function contentOf(text, field) {
  const written = text.slice(field.at, field.end);
  return field.kind === 'string' ? unquote(written) : written;
}

/** @param {string} key The key of a header. */
export function headerField(key) {
  return `header.${/^[\w.-]+$/.test(key) ? key : quoted(key)}`;
}

/**
 * Returns the one spelling that `fieldsOf` and `headerField` use for a field. `Value['a'].0` becomes `value.a[0]`.
 * @param {string} written A match of `SYNTAX.field`.
 */
export function normalized(written) {
  const root = /^[a-z]*/i.exec(written)?.[0].toLowerCase() ?? '';
  if (root.startsWith('header')) return headerField(literalOf(written.slice(root.length + 1)));
  const steps = Array.from(written.matchAll(new RegExp(STEP, 'g')), ([, member, element]) => {
    return element === '' || element === '*' ? '[*]' : stepOf(literalOf(member ?? element ?? ''));
  });
  return root + steps.join('');
}

/**
 * Returns `text` as a filter's literal.
 * @param {string} text
 */
export function literal(text) {
  return /^[\w.:@-]+$/.test(text) && !/^(?:and|or)$/i.test(text) ? text : quoted(text);
}

/**
 * Returns the text that a filter's literal stands for.
 * @param {string} written
 */
export function literalOf(written) {
  const quote = written.charAt(0);
  return quote === '"' || quote === "'" ? written.slice(1, -1).replaceAll(quote + quote, quote) : written;
}

/** @param {string} name */
function stepOf(name) {
  if (/^\d+$/.test(name)) return `[${name}]`;
  return `.${/^[\p{L}\p{N}_$@-]+$/u.test(name) ? name : quoted(name)}`;
}

/** @param {string} text */
function quoted(text) {
  return `"${text.replaceAll('"', '""')}"`;
}
