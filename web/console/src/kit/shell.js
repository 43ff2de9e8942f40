// Writes commands that are safe to paste into bash or zsh, whatever the names in them hold. A `flowstone` command names
// this cluster, and refuses to run against another.

import { cluster } from './cluster.js';
import { INVISIBLE } from './text.js';

/** @typedef {string | number | bigint} Word */

/** Quotes one word, if it needs quotes. @param {Word} word */
export function quote(word) {
  const text = String(word);
  if (/^[\w@%+:,./-][\w@%+=:,./-]*$/.test(text)) return text;
  if (text.search(INVISIBLE) < 0) return `'${text.replaceAll("'", "'\\''")}'`;
  // A terminal acts on pasted control characters even between quotes, so these are written as bytes.
  return `$'${text.replace(/[\\'!]/g, asBytes).replace(INVISIBLE, asBytes)}'`;
}

/** Returns the `flowstone` command of these words. False, null and undefined are left out. @param {...(Word | false | null | undefined)} words */
export function flowstone(...words) {
  const given = words.filter(isGiven);
  const { id, name } = cluster();
  const end = given.includes('--') ? given.indexOf('--') : given.length;
  if (id) given.splice(end, 0, ...option('expect-cluster', name ? `${name}@${id}` : id));
  return ['flowstone', ...given.map(quote)].join(' ');
}

/**
 * Returns a `flowstone` command in which no name or value is taken for a flag, even if it begins with `-`.
 * @param {string} subcommand Such as `group reset`.
 * @param {Word[]} names
 * @param {Record<string, Word | Word[] | boolean | null | undefined>} [flags] True is a flag without a value; an array repeats it.
 */
export function commandLine(subcommand, names, flags = {}) {
  const options = Object.entries(flags).flatMap(([name, values]) => [values].flat().flatMap((value) => {
    if (value === true) return [`--${name}`];
    if (!isGiven(value) || value === '') return [];
    return option(name, value);
  }));
  const rest = names.some((name) => String(name).startsWith('-')) ? [...options, '--', ...names] : [...names, ...options];
  return flowstone(...subcommand.split(' '), ...rest);
}

/** @param {string} name @param {Word} value */
function option(name, value) {
  return String(value).startsWith('-') ? [`--${name}=${value}`] : [`--${name}`, value];
}

/** @param {Word | false | null | undefined} word @returns {word is Word} */
function isGiven(word) {
  return word !== false && word !== null && word !== undefined;
}

/** @param {string} character */
function asBytes(character) {
  return [...new TextEncoder().encode(character)].map((byte) => `\\x${byte.toString(16).padStart(2, '0')}`).join('');
}
