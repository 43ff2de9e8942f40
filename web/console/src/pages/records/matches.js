// Finds the parts of a record that a filter asks for, so that they can be highlighted. Only the broker decides which
// records match, and whether a filter is valid.

import { contentOf, literalOf, normalized, SYNTAX } from './fields.js';

/** @import { Field } from './fields.js' */

/** @typedef {[from: number, to: number]} Span */
/**
 * @typedef {object} Term
 * @property {string | null} field Null for a word, which is searched everywhere.
 * @property {(text: string) => Span[]} find
 */

const COMPARISON = String.raw`(?<field>${SYNTAX.field}|partition|offset|timestamp)(?:\s+as\s+\w+)?\s*(?<operator>[=!<>~]{1,2}|contains\s)\s*`;
const PART = new RegExp(String.raw`(?<parenthesis>[()])|(?:${COMPARISON})?(?<text>${SYNTAX.quoted}|[^\s()]+)`, 'gi');
const SPANS_MAX = 1000;
/** The browser's regular expressions backtrack, so a user's pattern sees only this many characters. */
const PATTERN_CHARS_MAX = 1024;

/**
 * Returns the words and comparisons of a filter. Those under a `not` find nothing.
 * @param {string} filter
 * @returns {Term[]}
 */
export function termsOf(filter) {
  const terms = [];
  /** For the filter and each open parenthesis, whether it is negated. */
  const levels = [false];
  let isNegated = false;
  for (const { groups = {} } of filter.matchAll(PART)) {
    const { parenthesis, field, operator = 'contains', text = '' } = groups;
    if (!field && /^not$/i.test(text)) {
      isNegated = !isNegated;
      continue;
    }
    if (parenthesis === '(') levels.push(isNegated);
    if (parenthesis === ')') levels.pop();
    if (field || (text && !/^(?:and|or|&&|\|\|)$/i.test(text))) {
      const find = isNegated ? () => [] : finder(operator.trim().toLowerCase(), literalOf(text));
      terms.push({ field: field ? normalized(field) : null, find });
    }
    isNegated = levels.at(-1) ?? false;
  }
  return terms;
}

/**
 * Returns what the terms find in the content of one field, in order and without overlaps.
 * @param {Term[]} terms
 * @param {string} name
 * @param {string} content
 */
export function spansIn(terms, name, content) {
  const fitting = terms.filter((term) => term.field === null || isNamed(term.field, name));
  return merged(fitting.flatMap((term) => term.find(content)));
}

/**
 * Returns what the terms find in a whole key or value and in its fields, in order and without overlaps.
 * @param {Term[]} terms
 * @param {'key' | 'value'} root
 * @param {string} text
 * @param {Field[] | null} fields
 */
export function spansInWhole(terms, root, text, fields) {
  const spans = spansIn(terms, root, text);
  for (const term of terms) {
    for (const field of fields ?? []) {
      if (term.field === null || !isNamed(term.field, field.name)) continue;
      const content = contentOf(text, field);
      const start = field.kind === 'string' ? field.at + 1 : field.at;
      // Escapes shift the positions within a string. It is then marked as a whole.
      const isVerbatim = text.startsWith(content, start);
      for (const [from, to] of term.find(content)) {
        spans.push(isVerbatim ? [start + from, start + to] : [field.at, field.end]);
      }
    }
  }
  return merged(spans);
}

/**
 * @param {string} wanted A field of a filter, in which `[*]` stands for every element.
 * @param {string} name
 */
function isNamed(wanted, name) {
  return wanted === name || (wanted.includes('[*]') && wanted === name.replace(/\[\d+\]/g, '[*]'));
}

/**
 * @param {string} operator
 * @param {string} right
 * @returns {Term['find']}
 */
function finder(operator, right) {
  if (operator === '=' || operator === '==') return (text) => (text === right ? [[0, text.length]] : []);
  if (operator === 'contains') {
    const word = new RegExp(right.replace(/[\\^$.*+?()[\]{}|]/g, '\\$&'), 'giu');
    return (text) => occurrences(word, text);
  }
  const pattern = operator === '~' || operator === '=~' ? simplePattern(right) : null;
  return (text) => (pattern ? occurrences(pattern, text.slice(0, PATTERN_CHARS_MAX)) : []);
}

/**
 * Returns a regular expression without groups and with one repetition at most. Others could take for ever.
 * @param {string} source
 */
function simplePattern(source) {
  if (source.includes('(') || source.split(/[*+?{]/).length > 2) return null;
  try {
    return new RegExp(source, 'g');
  } catch {
    return null;
  }
}

/**
 * @param {RegExp} pattern
 * @param {string} text
 */
function occurrences(pattern, text) {
  /** @type {Span[]} */
  const spans = [];
  for (const { 0: found, index } of text.matchAll(pattern)) {
    if (found !== '' && spans.push([index, index + found.length]) === SPANS_MAX) break;
  }
  return spans;
}

/** @param {Span[]} spans */
function merged(spans) {
  /** @type {Span[]} */
  const joined = [];
  for (const [from, to] of spans.toSorted((a, b) => a[0] - b[0])) {
    const last = joined.at(-1);
    if (last && from <= last[1]) last[1] = Math.max(last[1], to);
    else if (from < to) joined.push([from, to]);
  }
  return joined;
}
