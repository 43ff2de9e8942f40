// Puts hostile text into every name and value that a user of the cluster can choose.

import { HOSTILE, HOSTILE_NAME } from './harness.js';

/** The longest name that a topic may have. Its characters are restricted, so its length is the worst about it. */
export const LONG_TOPIC = 'w'.repeat(249);
export const GROUPS = [HOSTILE_NAME, '..', 'a/b', '--help'];
export const QUEUE = `queue ${HOSTILE_NAME}`;
export const USER = '<img/src=x/onerror=alert(1)>\'"$(id)';

let filled;

/** Fills the shared cluster, once. Returns the addresses of the objects, as `tour` takes them. */
export function fillWithHostileNames(cluster) {
  return (filled ??= fill(cluster));
}

async function fill(cluster) {
  await cluster.api('POST', 'topics', { name: LONG_TOPIC, partitions: 1 });
  const values = [HOSTILE, JSON.stringify({ [HOSTILE]: HOSTILE, long: 'x'.repeat(2000) })];
  const input = values.map((value) => JSON.stringify({ key: HOSTILE, value, headers: [{ key: HOSTILE, value: HOSTILE }] })).join('\n');
  await cluster.cli('produce', LONG_TOPIC, '--input', 'json', '--transactional-id', HOSTILE_NAME, { input });
  await Promise.all([
    ...GROUPS.map((group) => cluster.cli('group', 'seek', '--to', 'start', '--topic', LONG_TOPIC, '--', group)),
    cluster.user(USER, ['read', '--group', HOSTILE_NAME]),
    cluster.api('POST', 'queues', { name: QUEUE, topics: [LONG_TOPIC] }),
  ]);
  await cluster.api('POST', `queues/-/take?${new URLSearchParams({ name: QUEUE, worker: HOSTILE_NAME, wait: '20s' })}`);
  return [['topics', LONG_TOPIC], ['groups', HOSTILE_NAME], ['queues', QUEUE], ['transactions', HOSTILE_NAME], ['brokers', 1], ['users', USER]];
}
