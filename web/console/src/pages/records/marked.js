// Draws users' text with its matches highlighted, and JSON indented and in colours.

import { h } from '../../kit/dom.js';
import { shown } from '../../kit/text.js';
import { indent, unquote } from './json.js';
import { spansIn } from './matches.js';

/** @import { Child } from '../../kit/dom.js' */
/** @import { Token } from './json.js' */
/** @import { Span, Term } from './matches.js' */

/** No cell is wider than this many characters. */
const LINE_CHARS = 300;
/** Characters that stay before a match, if the beginning of a line is left out to show the match. */
const CHARS_BEFORE_MATCH = 16;

/**
 * Draws a text of several lines.
 * @param {string} text
 * @param {Span[]} spans
 */
export function markedText(text, spans) {
  return marked(text, 0, spans, true);
}

/**
 * Draws as much of a text as one line can show. If the first match is beyond `width`, the line begins shortly before it.
 * @param {string} text
 * @param {Span[]} spans
 * @param {number} width In characters.
 */
export function markedLine(text, spans, width) {
  const [from, to] = spans[0] ?? [0, 0];
  const start = to > width ? boundary(text, Math.max(0, from - Math.min(CHARS_BEFORE_MATCH, width >> 2))) : 0;
  const end = boundary(text, start + LINE_CHARS);
  return [start > 0 && '…', marked(text.slice(start, end), start, spans, false), end < text.length && '…'];
}

/**
 * Draws JSON. Only strings and numbers get elements, so that a large value stays cheap. Escapes are shown as the
 * characters that they stand for.
 * @param {Token[]} tokens
 * @param {Span[]} spans
 * @param {Term[]} terms
 */
export function markedJson(tokens, spans, terms) {
  /** @type {Child[]} */
  const drawn = [];
  let plain = '';
  let next = 0;
  for (const piece of indent(tokens)) {
    const { kind, text } = piece;
    const at = 'at' in piece ? piece.at : -Infinity;
    while ((spans[next]?.[1] ?? Infinity) <= at) next += 1;
    const isMarked = (spans[next]?.[0] ?? Infinity) < at + text.length;
    if ((kind === 'string' || kind === 'name') && text.includes('\\')) {
      drawn.push(plain, unescaped(kind, text, isMarked, terms));
      plain = '';
    } else if (isMarked || kind === 'string' || kind === 'number') {
      const content = isMarked ? marked(text, at, spans.slice(next, next + text.length), false) : shown(text);
      drawn.push(plain, h(`span.json-${kind}`, content));
      plain = '';
    } else {
      plain += shown(text, { lines: true });
    }
  }
  return [drawn, plain];
}

/**
 * @param {'string' | 'name'} kind
 * @param {string} quoted
 * @param {boolean} isMarked Whether a match lies in the text as it was written. Its position does not hold here.
 * @param {Term[]} terms
 */
function unescaped(kind, quoted, isMarked, terms) {
  const text = unquote(quoted);
  const words = spansIn(terms, '', text);
  const hasLines = kind === 'string' && text.includes('\n');
  return h(`span.json-${kind}`, { class: hasLines && 'lines' },
    '"', marked(text, 0, isMarked && words.length === 0 ? [[0, text.length]] : words, hasLines), '"');
}

/**
 * @param {string} text A slice of the text that the spans refer to.
 * @param {number} start Where the slice begins.
 * @param {Span[]} spans
 * @param {boolean} lines
 */
function marked(text, start, spans, lines) {
  /** @type {Child[]} */
  const drawn = [];
  let done = 0;
  for (const [from, to] of spans) {
    if (from - start >= text.length) break;
    if (to <= start) continue;
    const begin = Math.max(0, from - start);
    drawn.push(shown(text.slice(done, begin), { lines }), h('mark', shown(text.slice(begin, to - start), { lines })));
    done = to - start;
  }
  return [drawn, shown(text.slice(done), { lines })];
}

/**
 * Returns `at`, or the index before it if it is in the middle of a surrogate pair.
 * @param {string} text
 * @param {number} at
 */
function boundary(text, at) {
  return (text.codePointAt(at - 1) ?? 0) > 0xffff ? at - 1 : at;
}
