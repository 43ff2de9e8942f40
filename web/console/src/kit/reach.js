// The permissions that allow much more than the one request for which they are advised. A broker's refusals have the same texts.

/** @type {Record<string, string | undefined>} */
const REACH = {
  'alter cluster': 'give itself any ACL, and so read, change and delete every topic',
  'alter-configs cluster': 'change all quotas, and the defaults of every topic, such as its retention',
  'describe cluster': 'list all users and ACLs, and read the metrics of every topic',
  'alter topic': 'add partitions to the topic, freeze it, and end its mirroring',
  'alter-configs topic': 'shorten the retention of the topic, and so delete its records',
  'delete topic': 'delete the whole topic, trim it, and erase any key in it',
};

/** Returns a sentence on what a permission allows, unless its name says enough. @param {string} operation @param {string} resource */
export function reach(operation, resource) {
  const text = REACH[`${operation} ${resource}`];
  return text && `This permission lets the user ${text}.`;
}

/** Like `reach`, for the permission that a page lacks. @param {import('./session.js').Need} need */
export function reachOf({ operation, topic, group, transactionalId, subject }) {
  if ((group ?? transactionalId ?? subject) !== undefined) return undefined;
  return reach(operation, topic === undefined ? 'cluster' : 'topic');
}
