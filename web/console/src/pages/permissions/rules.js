// ACLs as text: the form that makes them, and the commands that add, test and delete them.

import { commandLine } from '../../kit/shell.js';
import { shown } from '../../kit/text.js';

/** @import { Schemas } from '../../kit/api.js' */
/** @typedef {Schemas['Acl']} Acl */
/** @typedef {Schemas['ResourceKind']} Kind */
/** @typedef {Schemas['Operation']} Operation */

/** @type {Record<Kind, { name: string, operations: Partial<Record<Operation, string>> }>} What each operation allows. */
export const RESOURCES = {
  topic: {
    name: 'Topic',
    operations: {
      read: 'Read records',
      write: 'Write records',
      describe: 'See it',
      create: 'Create it',
      delete: 'Delete or trim it',
      alter: 'Add partitions',
      'describe-configs': 'See settings',
      'alter-configs': 'Change settings',
      all: 'Everything',
    },
  },
  group: {
    name: 'Group',
    operations: {
      read: 'Join and commit',
      describe: 'See it',
      delete: 'Delete it',
      'describe-configs': 'See a queue’s settings',
      'alter-configs': 'Create or change a queue',
      all: 'Everything',
    },
  },
  'transactional-id': { name: 'Transactional id', operations: { write: 'Use it', describe: 'See it', all: 'Everything' } },
  subject: {
    name: 'Subject',
    operations: {
      describe: 'Read schemas',
      write: 'Add versions',
      delete: 'Delete versions',
      'describe-configs': 'See settings',
      'alter-configs': 'Change settings',
      all: 'Everything',
    },
  },
  cluster: {
    name: 'Cluster',
    operations: {
      describe: 'See brokers, users and ACLs',
      create: 'Create any topic',
      alter: 'Change brokers, users and ACLs',
      'describe-configs': 'See settings and quotas',
      'alter-configs': 'Change settings and quotas',
      all: 'Everything',
    },
  },
};

/** Reads the kind of a resource from a form or an address. @param {string | undefined} text @returns {Kind} */
export function kindOf(text = '') {
  return Object.hasOwn(RESOURCES, text) ? /** @type {Kind} */ (text) : 'topic';
}

/** Returns the operations that apply to a kind of resource. @param {Kind} kind */
export function operationsOf(kind) {
  return /** @type {[Operation, string][]} */ (Object.entries(RESOURCES[kind].operations));
}

/** A name without a kind is a user. @param {string} text */
export function principalOf(text) {
  return /^(User|Role|Group):/.test(text) ? text : `User:${text}`;
}

/** Leaves out `User:` where the command line needs none. @param {string} principal */
export function shortPrincipal(principal) {
  return /^User:(?![-*])[^:]+$/.test(principal) ? principal.slice('User:'.length) : principal;
}

/** topics that begin with orders- @param {Pick<Acl, 'resource' | 'name'> & { prefix?: boolean }} acl */
export function resourceText({ resource, name, prefix }) {
  const kind = RESOURCES[resource].name.toLowerCase();
  if (resource === 'cluster') return 'the cluster';
  if (prefix) return `${kind}s that begin with ${shown(name)}`;
  return name === '*' && prefix !== undefined ? `all ${kind}s` : `${kind} ${shown(name)}`;
}

/** Returns the ACLs that a form asks for. Throws if it is not complete. @param {Partial<Record<string, string>>} values @returns {Acl[]} */
export function aclsOf(values) {
  const { principal = '', name = '', group = '', host = '' } = values;
  const resource = kindOf(values.resource);
  const operations = operationsOf(resource).map(([operation]) => operation).filter((operation) => values[`may-${operation}`]);
  if (!principal.trim()) throw new Error('Name a user, a role or a group.');
  if (resource !== 'cluster' && !name) throw new Error('Write a name, a prefix followed by *, or * for all.');
  if (operations.length === 0) throw new Error('Choose at least one operation.');
  /** @param {Operation} operation @param {Kind} kind @param {string} pattern @returns {Acl} */
  const acl = (operation, kind, pattern) => {
    const prefix = pattern.length > 1 && pattern.endsWith('*');
    const permission = values.permission === 'deny' ? 'deny' : 'allow';
    return { principal: principalOf(principal.trim()), permission, operation, resource: kind, name: prefix ? pattern.slice(0, -1) : pattern, prefix, host: host.trim() || '*' };
  };
  const own = operations.map((operation) => acl(operation, resource, resource === 'cluster' ? '' : name));
  return group ? [...own, acl('read', 'group', group)] : own;
}

/** Returns the commands that add or delete ACLs, one line for each resource. @param {'add' | 'delete'} action @param {Acl[]} acls */
export function aclCommands(action, acls) {
  const lines = Map.groupBy(acls, (acl) => JSON.stringify({ ...acl, operation: null }));
  return [...lines.values()].map((same) => {
    const { principal, permission, resource, name, prefix, host } = /** @type {Acl} */ (same[0]);
    const words = [shortPrincipal(principal), ...same.map(({ operation }) => operation)];
    return commandLine(`acl ${action === 'add' ? permission : 'delete'}`, words, {
      [resource]: resource === 'cluster' || `${name}${prefix ? '*' : ''}`,
      host: host !== '*' && host,
      deny: action === 'delete' && permission === 'deny',
    });
  }).join('\n');
}

/** @param {{ principal: string, operation: string, resource: Kind, name: string, host: string, member_of: string[] }} question */
export function testCommand({ principal, operation, resource, name, host, member_of: groups }) {
  return commandLine('acl test', [shortPrincipal(principal), operation], { [resource]: resource === 'cluster' || name, host, 'member-of': groups });
}
