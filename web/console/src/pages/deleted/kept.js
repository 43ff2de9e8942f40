// A deleted topic or queue that the cluster still keeps: its calls, and what differs between the two kinds.

import { href } from '../../kit/address.js';
import { api } from '../../kit/api.js';
import { refusal } from '../../kit/session.js';

/** @import { Schemas } from '../../kit/api.js' */
/** @typedef {Schemas['KeptTopic'] | Schemas['KeptQueue']} Kept */
/** @typedef {'topic' | 'queue'} Kind */
/** @typedef {{ name: string, warnings?: string[] }} Undeleted */

/** @param {Kept} kept @returns {kept is Schemas['KeptTopic']} */
export function isTopic(kept) {
  return 'topic_id' in kept;
}

/** @param {Kept} kept @returns {Kind} */
export function kindOf(kept) {
  return isTopic(kept) ? 'topic' : 'queue';
}

/** @param {Kept} kept */
export function idOf(kept) {
  return isTopic(kept) ? kept.topic_id : kept.queue_id;
}

/** Returns the link to the page of a living topic or queue. @param {Kind} kind @param {string} name */
export function livingHref(kind, name) {
  return href([`${kind}s`, name]);
}

/** Returns the reason why the user may not do this with the old name. @param {Kept} kept @param {'read' | 'delete'} operation */
export function mayNot(kept, operation) {
  return refusal(kept.allowed, isTopic(kept) ? { operation, topic: kept.name } : { operation, group: kept.name });
}

/**
 * Loads those that had this name, the last that was deleted first.
 * @param {Kind} kind @param {string} name @param {AbortSignal} signal
 * @returns {Promise<Kept[]>}
 */
export async function named(kind, name, signal) {
  const list = kind === 'topic'
    ? await api.get('/deleted/topics', { query: { topic: name }, signal })
    : await api.get('/deleted/queues', { query: { queue: name }, signal });
  return list.items;
}

/**
 * The id makes sure that no other deletion of the same name is undone.
 * @param {Kept} kept @param {Omit<Schemas['TopicUndeletion'], 'id'>} [options]
 * @returns {Promise<Undeleted>}
 */
export function undelete(kept, options = {}) {
  const id = idOf(kept);
  return isTopic(kept)
    ? api.post('/deleted/topics/{topic}/undelete', { path: { topic: kept.name }, body: { id, ...options } })
    : api.post('/deleted/queues/{queue}/undelete', { path: { queue: kept.name }, body: { id, as: options.as } });
}

/** @param {Kept} kept */
export function purge(kept) {
  const query = { id: idOf(kept) };
  return isTopic(kept)
    ? api.delete('/deleted/topics/{topic}', { path: { topic: kept.name }, query })
    : api.delete('/deleted/queues/{queue}', { path: { queue: kept.name }, query });
}
