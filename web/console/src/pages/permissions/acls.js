// The table of ACLs, and the dialogs that add and remove them.

import { href } from '../../kit/address.js';
import { api } from '../../kit/api.js';
import { button } from '../../kit/controls.js';
import { change } from '../../kit/dialog.js';
import { h, styles } from '../../kit/dom.js';
import { check, choice, field } from '../../kit/fields.js';
import { plural } from '../../kit/format.js';
import { flag } from '../../kit/layout.js';
import { reach } from '../../kit/reach.js';
import { refusal, session } from '../../kit/session.js';
import { table } from '../../kit/table.js';
import { shown } from '../../kit/text.js';
import { RESOURCES, aclCommands, aclsOf, kindOf, operationsOf, resourceText } from './rules.js';
import { unknownPrincipals } from './unknown.js';

/** @import { Child } from '../../kit/dom.js' */
/** @import { Spec } from '../../kit/table.js' */
/** @import { Acl, Kind } from './rules.js' */

await styles(new URL('permissions.css', import.meta.url));

/** Returns why the user may not change users and ACLs, if so. */
export function mayNotAdminister() {
  return refusal(session().allowed, { operation: 'alter' });
}

/** @param {string | undefined} disabled Why the user may not remove an ACL. @returns {Spec<Acl>} */
export function aclSpec(disabled) {
  return {
    label: 'ACLs',
    key: (acl) => JSON.stringify(acl),
    columns: [
      { title: 'Who', sort: 'principal', cell: ({ principal }) => principalLink(principal) },
      { title: 'May', cell: ({ permission, operation }) => (permission === 'deny' ? h('b', `never ${operation}`) : operation) },
      { title: 'What', sort: 'name', cell: (acl) => h('div.wrap', resourceText(acl)) },
      { title: 'From', wide: true, cell: ({ host }) => (host === '*' ? h('span.dim', 'anywhere') : shown(host)) },
      { title: '', right: true, cell: (acl) => button('Remove…', () => remove(acl), { disabled, label: `Remove: ${aclText(acl)}` }) },
    ],
  };
}

/** @param {Acl[]} acls @param {string | undefined} disabled @param {Child} [empty] */
export function aclTable(acls, disabled, empty) {
  return table(acls, { ...aclSpec(disabled), empty });
}

/** @param {string} principal */
export function principalLink(principal) {
  const user = /^User:(?!(?:\*|ANONYMOUS)$)(.*)$/s.exec(principal)?.[1];
  const note = { 'User:*': 'everyone who has logged in', 'User:ANONYMOUS': 'everyone without a login' }[principal];
  return user
    ? h('a.open', { href: href(['users', user]) }, shown(principal))
    : [h('b', shown(principal)), note && h('span.dim.wide', ` ${note}`)];
}

/** User:ann may read topic orders @param {Acl} acl */
export function aclText(acl) {
  const operation = acl.operation === 'all' ? 'do anything with' : acl.operation;
  const from = acl.host === '*' ? '' : ` from ${shown(acl.host)}`;
  return `${shown(acl.principal)} may ${acl.permission === 'deny' ? 'never ' : ''}${operation} ${resourceText(acl)}${from}`;
}

/** Opens the form for new ACLs. @param {{ principal?: string, resource?: Kind, name?: string, operation?: string }} [preset] */
export function grant({ principal = '', resource: first = 'topic', name = '', operation } = {}) {
  return change({
    title: 'Add a permission',
    verb: 'Add permission',
    fields: (values) => {
      const kind = kindOf(values.resource || first);
      return [
        h('div.row',
          field('Who', 'principal', { value: principal, required: true, hint: 'A user, Role:NAME, Group:NAME or User:*' }),
          choice('Effect', 'permission', [['allow', 'Allow'], ['deny', 'Deny, whatever allows it']], { value: 'allow' })),
        h('div.row',
          choice('On', 'resource', Object.entries(RESOURCES).map(([value, { name: text }]) => [value, text]), { value: first }),
          kind !== 'cluster' && field('Name', 'name', { value: name, required: true, hint: 'orders-* is a prefix, and * is all' })),
        h('fieldset.operations', { key: kind }, h('legend', 'Operations'), operationsOf(kind).map(([value, text]) => (
          check([value, h('span.dim', text)], `may-${value}`, { checked: value === operation })
        ))),
        kind === 'topic' && values['may-read'] && values.permission !== 'deny'
          && field('In the group', 'group', { placeholder: 'None', hint: 'A consumer in a group needs to read that group too.' }),
        field('Only from the IP address', 'host', { placeholder: 'Anywhere' }),
      ];
    },
    command: (values) => aclCommands('add', aclsOf(values)),
    doubts: async (values) => unknownPrincipals(aclsOf(values).map((acl) => acl.principal)),
    run: async (values) => api.post('/acls', { body: { acls: aclsOf(values) } }),
    done: (_, values) => `${plural(aclsOf(values).length, 'ACL was', 'ACLs were')} added`,
  });
}

/** Offers exactly this ACL. @param {Acl} acl */
export function allow(acl) {
  const more = reach(acl.operation, acl.resource);
  return change({
    title: 'Add a permission',
    verb: 'Allow',
    intro: [
      h('p', h('b', `${aclText(acl)}.`)),
      acl.principal === 'User:ANONYMOUS' && h('p', flag('warn', 'This allows everyone who has not logged in. Better give that client a user.')),
      more && h('p', flag('warn', more)),
    ],
    command: () => aclCommands('add', [acl]),
    run: () => api.post('/acls', { body: { acls: [acl] } }),
    done: () => aclText(acl),
  });
}

/** @param {Acl} acl */
export function remove(acl) {
  return change({
    title: 'Remove an ACL',
    verb: 'Remove ACL',
    danger: true,
    intro: [h('p', h('b', `${aclText(acl)}.`)), h('p.dim', 'The change applies at once, also to clients that are connected.')],
    command: () => aclCommands('delete', [acl]),
    run: () => api.post('/acls/remove', { body: { acls: [acl] } }),
    done: () => 'The ACL was removed',
  });
}

/** Says so if permissions protect nothing. */
export function accessNotice() {
  const text = {
    open: 'Permissions are not checked here: everyone may do everything.',
    observe: 'Permissions are only observed: requests without one succeed, and appear among the denials.',
    enforce: '',
  }[session().access];
  const link = href(['settings'], { match: 'security.access' });
  return text && h('p.notice.is-warn', flag('warn'), h('span', `${text} `, h('a', { href: link }, 'Change security.access')));
}
