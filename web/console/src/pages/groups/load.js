// Loads a list of groups together with their history, and judges each.

import { api, asError } from '../../kit/api.js';
import { points } from '../../kit/history.js';
import { NORMAL_SECONDS, isTrouble, outlook } from './outlook.js';

/** @import { Schemas } from '../../kit/api.js' */
/** @import { Course, Outlook } from './outlook.js' */
/** @typedef {Schemas['GroupSummary'] & { course: Course, outlook: Outlook }} Judged */

/** This many groups are searched for trouble. The history of each is asked for. */
const WATCHED = 25;

/** @param {Schemas['History'] | undefined} history @param {string} group @returns {Course} */
export function courseOf(history, group) {
  return {
    lag: points(history, group, 'lag'),
    lagSeconds: points(history, group, 'lag_seconds'),
    read: points(history, group, 'records_read'),
  };
}

/** Adds course and outlook to each group of a list. @param {Schemas['GroupList']} list @param {AbortSignal} signal */
export async function judged(list, signal) {
  const missing = [...list.missing];
  const group = list.items.map((item) => item.group);
  const history = group.length === 0 ? undefined : await api.get('/history', { query: { group }, signal }).catch((error) => {
    missing.push(`The history of the groups is missing: ${asError(error).message}`);
    return undefined;
  });
  /** @type {Judged[]} */
  const items = list.items.map((item) => {
    const course = courseOf(history, item.group);
    return { ...item, course, outlook: outlook(item, course) };
  });
  return { total: list.total, cursor: list.cursor, missing, items };
}

/** Loads the groups that matter most: those in trouble, then by lag, and last those that nobody reads. @param {AbortSignal} signal */
export async function worstGroups(signal) {
  const query = /** @type {const} */ ({ sort: '-lag_seconds', limit: WATCHED });
  const list = await api.get('/groups', { query, signal });
  // Abandoned groups have the largest lag, and must not hide one that is at work.
  if (list.cursor && (list.items.at(-1)?.lag_seconds ?? 0) >= NORMAL_SECONDS) {
    const active = await api.get('/groups', { query: { ...query, members: true }, signal });
    list.items.push(...active.items.filter(({ group }) => list.items.every((item) => item.group !== group)));
  }
  const all = await judged(list, signal);
  const rank = (/** @type {Judged} */ group) => (isTrouble(group.outlook) ? 0 : group.outlook.kind === 'idle' ? 2 : 1);
  all.items.sort((a, b) => rank(a) - rank(b));
  return all;
}
