// The page Users: users, roles and quotas, or one user.

import { href } from '../../kit/address.js';
import { api } from '../../kit/api.js';
import { button, filterBox, menu } from '../../kit/controls.js';
import { h } from '../../kit/dom.js';
import { card, header, tabs } from '../../kit/layout.js';
import { session } from '../../kit/session.js';
import { commandLine } from '../../kit/shell.js';
import { empty, loaded } from '../../kit/states.js';
import { listQuery, listTable } from '../../kit/table.js';
import { shown } from '../../kit/text.js';
import { accessNotice, mayNotAdminister } from '../permissions/acls.js';
import { createUser, userActions } from './accounts.js';
import { mayNotLimit, quotaSpec, setQuota } from './quotas.js';
import { grantRole, roleSpec } from './roles.js';
import { loginText, userPage, userState } from './user.js';

/** @import { Schemas } from '../../kit/api.js' */
/** @import { Page } from '../../kit/page.js' */
/** @import { Spec } from '../../kit/table.js' */

const need = { operation: 'describe' };

/** @param {Page} page */
export default function users(page) {
  const [name] = page.path;
  if (name !== undefined) return userPage(page, name);

  const tab = () => ['roles', 'quotas'].find((it) => it === page.get('tab')) ?? 'users';
  const accounts = page.poll(async (signal) => (tab() === 'users' ? api.get('/users', { query: listQuery(page, 'user'), signal }) : undefined));
  const roles = page.poll(async (signal) => (tab() === 'roles' ? api.get('/roles', { query: listQuery(page, 'role'), signal }) : undefined));
  const quotas = page.poll(async (signal) => (tab() === 'quotas' ? api.get('/quotas', { query: listQuery(page, 'entity'), signal }) : undefined));
  const link = (/** @type {string | null} */ to) => href(['users'], { tab: to });

  return () => [
    header('Users', {},
      tab() === 'users' && button('Create user…', createUser, { main: true, disabled: mayNotAdminister() }),
      tab() === 'roles' && button('Grant role…', () => grantRole({}), { main: true, disabled: mayNotAdminister() }),
      tab() === 'quotas' && button('Set quota…', () => setQuota(), { main: true, disabled: mayNotLimit() })),
    accessNotice(),
    tabs('Users', [['Users', link(null), tab() === 'users'], ['Roles', link('roles'), tab() === 'roles'], ['Quotas', link('quotas'), tab() === 'quotas']]),
    h('div.row', filterBox(page, { placeholder: 'Part of a name' })),
    card(null,
      tab() === 'users' && loaded(accounts, (list) => list && listTable(page, list, userSpec()), { need }),
      tab() === 'roles' && loaded(roles, (list) => list && listTable(page, list, roleSpec()), { need }),
      tab() === 'quotas' && loaded(quotas, (list) => list && listTable(page, list, quotaSpec()), { need: { operation: 'describe-configs' } })),
  ];
}

/** @returns {Spec<Schemas['User']>} */
function userSpec() {
  return {
    label: 'Users',
    sort: 'user',
    key: ({ principal }) => principal,
    href: ({ user }) => href(['users', user]),
    empty: empty('No users yet', 'Create the first administrator before you enforce permissions:', commandLine('user create', ['ann'], { role: 'admin' })),
    columns: [
      { title: 'User', sort: 'user', cell: ({ user, principal }) => [shown(user), principal === session().principal && h('span.dim', ' you')] },
      { title: 'State', cell: userState },
      { title: 'Roles', cell: ({ roles }) => h('div.wrap', shown(roles.join(', ')) || h('span.dim', 'None')) },
      { title: 'Logs in with', wide: true, cell: loginText },
      { title: '', right: true, wide: true, cell: (user) => menu('Actions', userActions(user), { label: `Actions for ${shown(user.user)}` }) },
    ],
  };
}
