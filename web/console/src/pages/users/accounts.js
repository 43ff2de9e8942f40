// The dialogs that create, change and delete a user.

import { go, href } from '../../kit/address.js';
import { api } from '../../kit/api.js';
import { copyButton } from '../../kit/controls.js';
import { change } from '../../kit/dialog.js';
import { h } from '../../kit/dom.js';
import { choice, field } from '../../kit/fields.js';
import { flag } from '../../kit/layout.js';
import { session } from '../../kit/session.js';
import { commandLine } from '../../kit/shell.js';
import { shown } from '../../kit/text.js';
import { mayNotAdminister } from '../permissions/acls.js';
import { shortPrincipal } from '../permissions/rules.js';
import { unknownPrincipals } from '../permissions/unknown.js';
import { roleName } from './roles.js';

/** @import { Schemas } from '../../kit/api.js' */
/** @import { ButtonOptions } from '../../kit/controls.js' */
/** @import { Values } from '../../kit/dialog.js' */
/** @typedef {Schemas['User']} User */

const PASSWORDS = [['generate', 'Generate one'], ['type', 'Type one'], ['none', 'None: logs in with a certificate or OIDC']];

/** @param {User} user @returns {[text: string, action: () => unknown, options: ButtonOptions][]} */
export function userActions(user) {
  const disabled = mayNotAdminister();
  return [
    ['Set password…', () => setPassword(user), { disabled }],
    [user.disabled ? 'Enable…' : 'Disable…', () => setDisabled(user, !user.disabled), { disabled }],
    ['Delete…', () => deleteUser(user), { disabled, danger: true }],
  ];
}

export function createUser() {
  const principal = (/** @type {Values} */ { user = '' }) => `User:${user.trim().replace(/^User:/, '')}`;
  const roles = (/** @type {Values} */ values) => (values.roles ?? '').split(',').map(roleName).filter(Boolean);
  return change({
    title: 'Create a user',
    verb: 'Create user',
    fields: (values) => [
      field('Name', 'user', { required: true }),
      passwordFields(values),
      field('Roles', 'roles', { placeholder: 'None', hint: 'admin may do everything, viewer may describe everything. Separate several by commas.' }),
    ],
    command: (values) => values.user && commandLine('user create', [shortPrincipal(principal(values))], { ...passwordFlags(values), role: roles(values) }),
    doubts: (values) => unknownPrincipals(roles(values).map((role) => `Role:${role}`)),
    run: (values) => api.post('/users', { body: { user: principal(values), roles: roles(values), ...passwordBody(values) } }),
    done: (answer) => shownOnce(answer) ?? `User ${shown(answer.user)} was created`,
  });
}

/** @param {User} user */
function setPassword({ user, principal }) {
  return change({
    title: `Set the password of ${user}`,
    verb: 'Set password',
    intro: ['Clients with the old password are disconnected.', ownLogin(principal)],
    fields: passwordFields,
    command: (values) => commandLine('user passwd', [shortPrincipal(principal)], passwordFlags(values)),
    run: (values) => api.post('/users/{user}/password', { path: { user: principal }, body: passwordBody(values) }),
    done: (answer, values) => shownOnce(answer) ?? `The password of ${shown(user)} was ${values.kind === 'none' ? 'removed' : 'changed'}`,
  });
}

/** @param {User} user @param {boolean} disabled */
function setDisabled({ user, principal }, disabled) {
  const verb = disabled ? 'Disable' : 'Enable';
  return change({
    title: `${verb} user ${user}`,
    verb: `${verb} user`,
    danger: disabled,
    intro: disabled ? ['All its logins are refused, and its clients are disconnected.', ownLogin(principal)] : 'It can log in again.',
    command: () => commandLine(`user ${verb.toLowerCase()}`, [shortPrincipal(principal)]),
    run: () => api.patch('/users/{user}', { path: { user: principal }, body: { disabled } }),
    done: () => `User ${shown(user)} was ${verb.toLowerCase()}d`,
  });
}

/** @param {User} user */
async function deleteUser({ user, principal }) {
  const deleted = await change({
    title: `Delete user ${user}`,
    verb: 'Delete user',
    danger: true,
    intro: ['Its password, roles, ACLs and quotas are deleted, and its spaces are left without an owner.', ownLogin(principal)],
    confirm: user,
    command: () => commandLine('user delete', [shortPrincipal(principal)]),
    run: () => api.delete('/users/{user}', { path: { user: principal } }),
    done: () => `User ${shown(user)} was deleted`,
  });
  if (deleted) go(href(['users']));
}

/** @param {string} principal */
function ownLogin(principal) {
  return principal === session().principal && h('p', flag('warn', 'This is you. Your own login ends too.'));
}

/** @param {Values} values */
function passwordFields({ kind }) {
  return [
    choice('Password', 'kind', PASSWORDS, { value: 'generate' }),
    kind === 'type' && field('New password', 'password', { type: 'password', autocomplete: 'new-password', required: true }),
  ];
}

/** A typed password never appears in a command. @param {Values} values */
function passwordFlags({ kind }) {
  return { prompt: kind === 'type', 'no-password': kind === 'none' };
}

/** @param {Values} values */
function passwordBody({ kind, password }) {
  return kind === 'type' ? { password } : kind === 'none' ? { no_password: true } : {};
}

/** Shows a generated password. @param {Schemas['Password']} answer */
function shownOnce({ user, password }) {
  return password === null ? undefined : [
    h('p', 'The password of ', h('b', shown(user)), ' is shown only this once. Store it now.'),
    h('div.command', h('pre.password', password), copyButton(password, 'Copy password')),
  ];
}
