// The limits of a space, and how one is shown beside its use.

import { h } from '../../kit/dom.js';
import { bytes, count } from '../../kit/format.js';
import { bar, flag } from '../../kit/layout.js';
import { shown } from '../../kit/text.js';

/** @import { Schemas } from '../../kit/api.js' */
/** @import { Level } from '../../kit/layout.js' */
/** @typedef {Schemas['SpaceDescription']} Space */
/**
 * @typedef {object} Limit A limit whose use is counted.
 * @property {'partitions' | 'disk_bytes' | 'groups' | 'transactional_ids'} name
 * @property {string} title
 * @property {string} refused What is refused while it is used up.
 * @property {typeof count} format
 */

/** From this share on, a limit is marked, as in the alert. */
const NEARLY_FULL = 0.8;

/** @type {Limit[]} */
export const LIMITS = [
  { name: 'partitions', title: 'Partitions', refused: 'New topics and partitions', format: count },
  { name: 'disk_bytes', title: 'Disk', refused: 'Its producers', format: bytes },
  { name: 'groups', title: 'Groups', refused: 'New groups', format: count },
  { name: 'transactional_ids', title: 'Transactional ids', refused: 'New transactional ids', format: count },
];

/** Returns the used share of a limit; undefined without a limit, or if the use is unknown. @param {Space} space @param {Limit} limit */
function shareOf({ used, limits }, { name }) {
  const [amount, max] = [used[name], limits[name]];
  if (amount === null || max === null) return undefined;
  return Number(max) === 0 ? 1 : Number(amount) / Number(max);
}

/** @param {Space} space @param {Limit} limit @returns {Level | undefined} */
function levelOf(space, limit) {
  if (space.reached.includes(limit.name)) return 'bad';
  return (shareOf(space, limit) ?? 0) >= NEARLY_FULL ? 'warn' : undefined;
}

/** The use of one limit, beside the limit if there is one. @param {Space} space @param {Limit} limit */
export function useOf(space, limit) {
  const [amount, max] = [space.used[limit.name], space.limits[limit.name]];
  const used = amount === null ? 'Unknown' : limit.format(amount);
  if (max === null) return used;
  const [share, text] = [shareOf(space, limit), `${used} of ${limit.format(max)}`];
  return share === undefined ? text : bar(share, text, levelOf(space, limit));
}

/** Names the limits that are used up, or nearly so. @param {Space} space */
export function stateOf(space) {
  const titles = (/** @type {Level} */ level) => LIMITS.filter((limit) => levelOf(space, limit) === level).map(({ title }) => title.toLowerCase()).join(', ');
  const [full, nearlyFull] = [titles('bad'), titles('warn')];
  if (full) return flag('bad', `Full: ${full}`);
  if (nearlyFull) return flag('warn', `Nearly full: ${nearlyFull}`);
  return LIMITS.some(({ name }) => space.limits[name] !== null && space.used[name] === null) ? 'Not known' : 'Has room';
}

/** @param {Space} space */
export function prefixOf({ prefix, more_prefixes: more }) {
  return prefix === '' ? h('span.dim', 'All other names') : [prefix, ...more].map((each) => h('div.m', shown(each)));
}

/** @param {Space} space */
export function ownerOf({ owner }) {
  return owner === null ? h('span.dim', 'None') : shown(owner);
}
