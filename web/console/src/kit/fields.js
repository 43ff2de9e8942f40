// The labelled fields of a form. A dialog reads their values by `name`.

import { h } from './dom.js';

/** @import { Child, Props } from './dom.js' */
/** @typedef {Props & { hint?: Child }} Options A hint below the field, and the field's own attributes. */

const AS_TYPED = { autocomplete: 'off', autocapitalize: 'off', spellcheck: false };

/** One line of text. @param {Child} label @param {string} name @param {Options} [options] */
export function field(label, name, options) {
  return labelled('input', label, name, { ...AS_TYPED, ...options });
}

/** Several lines of text. @param {Child} label @param {string} name @param {Options} [options] */
export function area(label, name, options) {
  return labelled('textarea', label, name, { ...AS_TYPED, rows: 4, ...options });
}

/**
 * One of several values.
 * @param {Child} label @param {string} name
 * @param {(readonly [value: string, text: string])[] | string[][]} choices @param {Options} [options]
 */
export function choice(label, name, choices, options = {}) {
  return labelled('select', label, name, options, choices.map(([value, text]) => h('option', { key: value, value }, text)));
}

/** Yes or no. @param {Child} label @param {string} name @param {Options} [options] */
export function check(label, name, { hint, ...props } = {}) {
  return h('div.entry', { key: name },
    h('label.check', h('input', { type: 'checkbox', name, 'aria-describedby': hint ? `hint-${name}` : undefined, ...props }), label),
    hint && h('small.dim', { id: `hint-${name}` }, hint));
}

/** @param {string} tag @param {Child} label @param {string} name @param {Options} options @param {Child} [children] */
function labelled(tag, label, name, { hint, ...props }, children) {
  const id = `field-${name}`;
  return h('div.entry', { key: name },
    h('label', { for: id }, label),
    h(tag, { id, name, 'aria-describedby': hint ? `hint-${name}` : undefined, ...props }, children),
    hint && h('small.dim', { id: `hint-${name}` }, hint));
}
