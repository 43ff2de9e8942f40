// Turns the cluster's health into sentences.

import { href } from '../../kit/address.js';
import { count, percent, plural } from '../../kit/format.js';
import { sentence } from '../../kit/text.js';

/** @import { Schemas } from '../../kit/api.js' */
/** @import { Cause } from '../../kit/layout.js' */
/** @typedef {Schemas['Health']} Health */

/** A disk that is this full is worth a warning. */
export const DISK_WARNING = 0.9;

/** Returns the used share of a broker's disk, if it is known. @param {Schemas['Broker']} broker */
export function diskUse({ disk_free_bytes: free, disk_total_bytes: total }) {
  return total && free !== null ? 1 - Number(free) / Number(total) : undefined;
}

/** Returns what is wrong with the cluster, the worst first. @param {Health} health @returns {Cause[]} */
export function healthCauses(health) {
  /** @type {Cause[]} */
  const found = [];
  if (health.controller === null) {
    found.push({
      level: 'bad',
      title: 'The cluster has no controller.',
      text: 'Topics, users and settings cannot be changed until most brokers run and reach each other.',
      action: ['Show brokers', href(['brokers'])],
    });
  }
  if (health.leaderless) {
    found.push({
      level: 'bad',
      title: `${plural(health.leaderless, 'partition has', 'partitions have')} no leader.`,
      text: `${health.leaderless === 1 ? 'It' : 'They'} cannot be written or read.`,
      action: ['Show replicas', href(['replicas'])],
    });
  }
  // Without a controller, the only cause is the one that is named above.
  if (health.controller !== null) found.push(...health.causes.map((cause) => explained(cause, health)));
  for (const broker of health.brokers) {
    const use = diskUse(broker) ?? 0;
    if (use < DISK_WARNING || health.causes.some((cause) => cause.broker === broker.id)) continue;
    found.push({
      level: 'warn',
      title: `The disk of broker ${broker.id} is ${percent(use)} full.`,
      text: 'A full disk refuses writes. Free some space, or keep records for less time.',
      action: ['Show broker', href(['brokers', broker.id])],
    });
  }
  return found;
}

/** @param {Schemas['HealthCause']} cause @param {Health} health @returns {Cause} */
function explained({ what, remedy, broker, partitions }, health) {
  const isKnown = health.brokers.some(({ id }) => id === broker);
  const mendsItself = remedy.startsWith('wait');
  const reach = partitions > 0 && (health.leaderless === 0 && !/\bdisk\b|\blost\b/.test(what)
    ? `${count(partitions)} ${partitions === 1 ? 'partition lacks' : 'partitions lack'} a replica, but can be written and read.`
    : `This affects ${plural(partitions, 'partition')}.`);
  return {
    level: /\bis full\b|\bare lost\b/.test(what) ? 'bad' : 'warn',
    title: sentence(what),
    text: [reach, sentence(remedy.replace(/^wait: /, '').replace(/^[a-z]/, (first) => first.toUpperCase()))].filter(Boolean).join(' '),
    action: broker !== null && isKnown && !mendsItself
      ? ['Show broker', href(['brokers', broker])]
      : ['Show replicas', href(['replicas'], { broker })],
  };
}
