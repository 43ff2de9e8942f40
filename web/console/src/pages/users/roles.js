// The table of roles, and the dialogs that grant and revoke one.

import { href } from '../../kit/address.js';
import { api } from '../../kit/api.js';
import { menu } from '../../kit/controls.js';
import { change } from '../../kit/dialog.js';
import { h } from '../../kit/dom.js';
import { choice, field } from '../../kit/fields.js';
import { count } from '../../kit/format.js';
import { flag } from '../../kit/layout.js';
import { session } from '../../kit/session.js';
import { commandLine } from '../../kit/shell.js';
import { shown } from '../../kit/text.js';
import { mayNotAdminister } from '../permissions/acls.js';
import { principalOf, shortPrincipal } from '../permissions/rules.js';
import { unknownPrincipals } from '../permissions/unknown.js';

/** @import { Schemas } from '../../kit/api.js' */
/** @import { Values } from '../../kit/dialog.js' */
/** @import { Spec } from '../../kit/table.js' */

const BUILT_IN = new Map([['admin', 'Everything'], ['viewer', 'Describe everything, but read no records']]);
const NAMED_MAX = 12;

/** Reads the name of a role, with or without `Role:`. @param {string} text */
export function roleName(text) {
  return text.trim().replace(/^Role:/, '');
}

/** Says what a role allows. @param {string} role */
export function rolePowers(role) {
  return BUILT_IN.get(role) ?? h('a.link', { href: href(['permissions'], { match: `Role:${role}` }) }, 'What its ACLs allow');
}

/** @returns {Spec<Schemas['Role']>} */
export function roleSpec() {
  const disabled = mayNotAdminister();
  return {
    label: 'Roles',
    sort: 'role',
    key: ({ role }) => role,
    columns: [
      { title: 'Role', sort: 'role', cell: ({ role }) => h('b', shown(role)) },
      { title: 'Allows', wide: true, cell: ({ role }) => rolePowers(role) },
      { title: 'Members', cell: ({ members }) => h('div.wrap', memberList(members)) },
      {
        title: '',
        right: true,
        cell: ({ role, members }) => menu('Actions', [
          ['Grant…', () => grantRole({ role }), { disabled }],
          ['Revoke…', () => revokeRole([role], members), { disabled: disabled ?? (members.length === 0 && 'Nobody has this role.') }],
        ], { label: `Actions for role ${shown(role)}` }),
      },
    ],
  };
}

/** @param {{ role?: string, principal?: string }} preset */
export function grantRole({ role = '', principal = '' }) {
  const read = (/** @type {Values} */ values) => ({ role: roleName(values.role ?? ''), member: principalOf((values.member ?? '').trim()) });
  return change({
    title: 'Grant a role',
    verb: 'Grant role',
    fields: () => [
      field('Role', 'role', { value: role, required: true, hint: 'admin, viewer, or a name of your own, which allows what ACLs for Role:NAME allow.' }),
      field('To', 'member', { value: shortPrincipal(principal), required: true, hint: 'A user, or Group:NAME for a group in OIDC tokens. An unknown user is created without a password.' }),
    ],
    command: (values) => values.role && values.member && commandLine('role grant', [read(values).role, shortPrincipal(read(values).member)]),
    doubts: (values) => unknownPrincipals([`Role:${read(values).role}`, read(values).member]),
    run: (values) => api.post('/roles/{role}/grant', { path: { role: read(values).role }, body: { principals: [read(values).member] } }),
    done: (_, values) => shown(`${read(values).member} has the role ${read(values).role}`),
  });
}

/** Takes one of `roles` from one of `members`. @param {string[]} roles @param {string[]} members */
export function revokeRole(roles, members) {
  // Names are chosen by their index, because a form changes line breaks in its values.
  const read = (/** @type {Values} */ values) => ({ role: roles[Number(values.role)] ?? '', member: members[Number(values.member)] ?? '' });
  const choices = (/** @type {string[]} */ names) => names.map((name, index) => [String(index), shown(name)]);
  return change({
    title: 'Revoke a role',
    verb: 'Revoke role',
    danger: true,
    fields: (values) => [
      h('div.row', choice('Role', 'role', choices(roles), { value: '0' }), choice('From', 'member', choices(members), { value: '0' })),
      read(values).member === session().principal && h('p', flag('warn', 'This is you. You may not be able to undo it.')),
    ],
    command: (values) => commandLine('role revoke', [read(values).role, shortPrincipal(read(values).member)]),
    run: (values) => api.post('/roles/{role}/revoke', { path: { role: read(values).role }, body: { principals: [read(values).member] } }),
    done: (_, values) => shown(`${read(values).member} no longer has the role ${read(values).role}`),
  });
}

/** @param {string[]} members */
function memberList(members) {
  if (members.length === 0) return h('span.dim', 'Nobody');
  return [
    members.slice(0, NAMED_MAX).map(shortPrincipal).map((member) => shown(member)).join(', '),
    members.length > NAMED_MAX && h('span.dim', ` and ${count(members.length - NAMED_MAX)} more`),
  ];
}
