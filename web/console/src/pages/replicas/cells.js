// Decides what each cell of the map of replicas shows.

/** @import { Schemas } from '../../kit/api.js' */
/** @typedef {'leader' | 'synced' | 'behind' | 'joining' | 'leaving' | 'down' | 'unavailable' | 'leaderless' | 'none'} Cell */

/** @param {Schemas['Partition']} partition @param {number} broker @param {boolean} isDown @returns {Cell} */
export function partitionCell({ leader, replicas, in_sync: inSync, leaving, error, under_replicated: isShort }, broker, isDown) {
  if (!replicas.includes(broker) && !leaving.includes(broker)) return 'none';
  if (isDown) return 'down';
  if (leader === null) return 'leaderless';
  // Who is in sync is not known then.
  if (error) return 'unavailable';
  if (leader === broker) return 'leader';
  if (leaving.includes(broker)) return 'leaving';
  if (inSync.includes(broker)) return 'synced';
  return isShort === false ? 'joining' : 'behind';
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

/** Returns the brokers whose replica lacks records, unless it only joins a healthy partition. @param {Schemas['Partition']} partition */
export function lagging({ replicas, in_sync: inSync, under_replicated: isShort }) {
  return isShort === false ? [] : replicas.filter((id) => !inSync.includes(id));
}

/** Says whether a partition that serves has replicas that join or leave. @param {Schemas['Partition']} partition */
export function isMoving({ replicas, in_sync: inSync, leaving }) {
  return leaving.length > 0 || inSync.length < replicas.length;
}
