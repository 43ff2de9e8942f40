// The page of one user: how it logs in, what it may do, its quota, and what it was denied.

import { href } from '../../kit/address.js';
import { api } from '../../kit/api.js';
import { button } from '../../kit/controls.js';
import { h } from '../../kit/dom.js';
import { card, cardWith, facts, flag, header } from '../../kit/layout.js';
import { session } from '../../kit/session.js';
import { empty, loaded } from '../../kit/states.js';
import { localTable, table } from '../../kit/table.js';
import { shown } from '../../kit/text.js';
import { accessNotice, aclSpec, grant, mayNotAdminister } from '../permissions/acls.js';
import { denialSpec } from '../permissions/denials.js';
import { shortPrincipal } from '../permissions/rules.js';
import { userActions } from './accounts.js';
import { mayNotLimit, quotaSpec, setQuota } from './quotas.js';
import { grantRole, revokeRole, rolePowers } from './roles.js';

/** @import { Schemas } from '../../kit/api.js' */
/** @import { Page } from '../../kit/page.js' */

/** The most that the API lists at once. A filter matches parts of names, so the exact one is picked from these. */
const limit = 10_000;
const DENIALS_MAX = 10;

/** @param {Schemas['User']} user */
export function userState({ disabled }) {
  return disabled ? flag('warn', 'Disabled') : 'Enabled';
}

/** @param {Schemas['User']} user */
export function loginText({ mechanisms }) {
  return mechanisms.length > 0 ? 'Password' : 'Certificate or OIDC';
}

/** @param {Page} page @param {string} name */
export function userPage(page, name) {
  const principal = `User:${name}`;
  const once = { key: () => '' };
  const access = page.poll(async (signal) => {
    const users = await api.get('/users', { query: { match: name, limit }, signal });
    const user = users.items.find((it) => it.principal === principal);
    const principals = [principal, ...(user?.roles ?? []).map((role) => `Role:${role}`), 'User:*'];
    const lists = await Promise.all([...new Set(principals)].map((one) => api.get('/acls', { query: { principal: one, limit }, signal })));
    return { user, acls: lists.flatMap(({ items }) => items) };
  }, once);
  const denials = page.poll((signal) => api.get('/denials', { query: { match: principal, lacking: true, limit }, signal }), once);
  const quotas = session().allowed.includes('describe-configs') && page.poll((signal) => api.get('/quotas', { query: { match: 'User:', limit }, signal }), once);

  return () => {
    const disabled = mayNotAdminister();
    const user = access.data?.user;
    const denied = denials.data?.items.filter((denial) => denial.principal === principal).slice(0, DENIALS_MAX) ?? [];
    const limits = (quotas && quotas.data?.items.filter(({ entity }) => [principal, 'User:*'].includes(entity.replace(/^ClientId:.*?@(?=User:)/, '')))) || [];
    return [
      header(name, { parent: ['Users', href(['users'])] }, user && userActions(user).map((action) => button(...action))),
      accessNotice(),
      cardWith('Account',
        access.data && [
          button('Grant role…', () => grantRole({ principal }), { disabled }),
          user && user.roles.length > 0 && button('Revoke role…', () => revokeRole(user.roles, [principal]), { disabled }),
        ],
        loaded(access, () => (user ? account(user) : h('p.pad.dim', 'No such user is stored. A certificate or an OIDC token can still log in under this name.')), { need: { operation: 'describe' } })),
      denied.length > 0 && card('Lacked permission', table(denied, denialSpec())),
      access.data && cardWith('ACLs',
        [
          h('a.button', { href: href(['permissions'], { tab: 'check', principal: shortPrincipal(principal) }) }, 'Check'),
          button('Add permission…', () => grant({ principal: shortPrincipal(principal) }), { disabled }),
        ],
        localTable(page, access.data.acls, {
          ...aclSpec(disabled),
          empty: empty('No ACL names this user or its roles'),
        })),
      quotas && access.data && cardWith('Quota',
        button('Set quota…', () => setQuota(principal, limits.find(({ entity }) => entity === principal)), { disabled: mayNotLimit() }),
        loaded(quotas, () => table(limits, { ...quotaSpec(), empty: h('p.pad.dim', 'No limits.') }))),
    ];
  };
}

/** @param {Schemas['User']} user */
function account(user) {
  return facts([
    ['State', userState(user)],
    ['Logs in with', [loginText(user), user.mechanisms.length > 0 && h('span.dim', ` · ${user.mechanisms.join(', ')}`)]],
    ['Roles', user.roles.length === 0 ? h('span.dim', 'None') : user.roles.map((role) => h('div', h('b', shown(role)), h('span.dim', ' · ', rolePowers(role))))],
  ]);
}
