// What a card shows in place of its data, or above them: loading, empty, denied, failed, incomplete.

import { ApiError } from './api.js';
import { command } from './controls.js';
import { h } from './dom.js';
import { ago } from './format.js';
import { flag, warning } from './layout.js';
import { aclCommand, refusal } from './session.js';
import { prose } from './prose.js';
import { reachOf } from './reach.js';
import { sentence } from './text.js';

/** @import { Child } from './dom.js' */
/** @import { Need } from './session.js' */

/** More sentences about missing data are folded away. */
const SENTENCES_OPEN_MAX = 2;

/** @type {Set<string> | undefined} What is missing on the page that is being drawn. */
let gathered;

/**
 * Calls `view`. Returns its result, and one notice for all that is missing in the data that it has drawn.
 * @param {() => Child} view
 * @returns {[content: Child, notice: Child]}
 */
export function gatherMissing(view) {
  const missing = (gathered = new Set());
  try {
    return [view(), incomplete([...missing])];
  } finally {
    gathered = undefined;
  }
}

/**
 * Draws a poll's data with `view`. After a failure the last data stay, below the error and their age.
 * @template T
 * @param {{ data: T | undefined, error: Error | undefined, at: number }} polled
 * @param {(data: T) => Child} view
 * @param {{ need?: Need }} [options] The permission to suggest if the request is denied.
 * @returns {Child}
 */
export function loaded({ data, error, at }, view, { need } = {}) {
  if (error instanceof ApiError && error.status === 403) return denied(need, error);
  if (data === undefined) return error ? failure(error) : loading();
  const { missing = [], items } = /** @type {{ missing?: string[], items?: unknown[] } | null} */ (data) ?? {};
  for (const text of missing) gathered?.add(text);
  return [
    error && failure(error, `These data were loaded ${ago(at)}.`),
    !gathered && incomplete(missing),
    // An empty list would claim that nothing exists.
    missing.length > 0 && items?.length === 0 ? h('p.pad.dim', 'Not known') : view(data),
  ];
}

/** @param {string[]} missing */
function incomplete(missing) {
  const sentences = [...new Set(missing.map(withoutCause))];
  if (sentences.length <= SENTENCES_OPEN_MAX) return sentences.length > 0 && warning(h('b', 'Incomplete. '), sentences.join(' '));
  const named = sentences.flatMap((text) => /\bbroker (\d+)/i.exec(text)?.[1] ?? []);
  const brokers = [...new Set(named)].sort((a, b) => Number(a) - Number(b));
  const of = brokers.length > 0 && ` of broker${brokers.length > 1 ? 's' : ''} ${new Intl.ListFormat('en-GB').format(brokers)}`;
  return warning(h('details',
    h('summary', h('b', 'Incomplete. '), 'This page lacks data', of, '.'),
    sentences.map((text) => h('p', text))));
}

/** Leaves out the system's reasons why a broker cannot be reached. The page Brokers tells its state. @param {string} text */
function withoutCause(text) {
  return sentence(text.replace(/(cannot be reached) \(.*$/, '$1'));
}

export function loading() {
  return h('p.loading.dim', { 'aria-busy': true }, 'Loading…');
}

/** @param {Error} error @param {string} [note] */
export function failure(error, note) {
  return h('p.notice.is-bad', flag('bad'), h('span', h('span', { role: 'alert' }, prose(error.message)), note && ` ${note}`));
}

/** Says that there is nothing yet, and shows the commands that change that. @param {Child} title @param {Child} [text] @param {...string} commands */
export function empty(title, text, ...commands) {
  return h('div.state', h('h2', title), text && h('p.dim', text), commands.map(command));
}

/** Says what the user may not do, and shows the command that allows it. @param {Need | undefined} need @param {Error} [error] */
export function denied(need, error) {
  const line = need && aclCommand(need);
  const more = need && reachOf(need);
  return h('div.state',
    h('h2', need ? refusal([], need) : 'Permission denied'),
    line
      ? [h('p.dim', 'An administrator can allow it with this command:'), command(line), more && h('p.dim', more)]
      : error && h('p.dim', prose(error.message)),
    error instanceof ApiError && h('code.dim', error.code));
}
