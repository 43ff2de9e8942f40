// Decides what each cell of the map of replicas shows.

/** @import { Schemas } from '../../kit/api.js' */
/** @typedef {'leader' | 'synced' | 'behind' | 'leaving' | 'down' | 'unavailable' | 'leaderless' | 'none'} Cell */

/** @param {Schemas['Partition']} partition @param {number} broker @param {boolean} isDown @returns {Cell} */
export function partitionCell({ leader, replicas, in_sync: inSync, leaving, error }, broker, isDown) {
  if (!replicas.includes(broker) && !leaving.includes(broker)) return 'none';
  if (isDown) return 'down';
  if (leader === null) return 'leaderless';
  // Who is in sync is not known then.
  if (error) return 'unavailable';
  if (leader === broker) return 'leader';
  if (leaving.includes(broker)) return 'leaving';
  return inSync.includes(broker) ? 'synced' : 'behind';
}

/** Returns the worst state of a topic's replicas on a broker. @param {Schemas['TopicReplicas']} topic @param {number} broker @param {boolean} isDown @returns {Cell} */
export function topicCell({ brokers, leaderless }, broker, isDown) {
  const own = brokers.find((it) => it.broker === broker);
  if (!own) return 'none';
  if (isDown) return 'down';
  if (leaderless > 0) return 'leaderless';
  if (own.behind > 0) return 'behind';
  return own.leaders > 0 ? 'leader' : 'synced';
}

/** Returns the brokers whose replica lacks records. @param {Schemas['Partition']} partition */
export function lagging({ replicas, in_sync: inSync }) {
  return replicas.filter((id) => !inSync.includes(id));
}
