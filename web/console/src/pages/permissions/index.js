// The page Permissions: the ACLs, what was denied, and whether somebody may do something.

import { href } from '../../kit/address.js';
import { api } from '../../kit/api.js';
import { button, filterBox } from '../../kit/controls.js';
import { h } from '../../kit/dom.js';
import { ago, count, plural } from '../../kit/format.js';
import { card, causes, header, tabs } from '../../kit/layout.js';
import { commandLine } from '../../kit/shell.js';
import { empty, loaded } from '../../kit/states.js';
import { listQuery, listTable } from '../../kit/table.js';
import { shown } from '../../kit/text.js';
import { accessNotice, aclSpec, grant, mayNotAdminister } from './acls.js';
import { checkTab } from './check.js';
import { denialSpec } from './denials.js';
import { resourceText } from './rules.js';

/** @import { Schemas } from '../../kit/api.js' */
/** @import { Page } from '../../kit/page.js' */

const need = { operation: 'describe' };
/** A denial this recent is probably what the operator came for. */
const RECENT_MS = 15 * 60_000;

/** @param {Page} page */
export default function permissions(page) {
  const tab = () => ['denials', 'check'].find((name) => name === page.get('tab')) ?? 'acls';
  const acls = page.poll(async (signal) => (tab() === 'acls' ? api.get('/acls', { query: listQuery(page, 'principal'), signal }) : undefined));
  const denials = page.poll(async (signal) => (tab() === 'denials' ? api.get('/denials', { query: listQuery(page, '-last_ms'), signal }) : undefined));
  const lacking = page.poll((signal) => api.get('/denials', { query: { lacking: true, limit: 1 }, signal }), { key: () => '' });
  const check = checkTab(page);
  const filter = () => h('div.row', filterBox(page, { placeholder: 'Part of a user, a role or a name' }));
  const link = (/** @type {string | null} */ name) => href(['permissions'], { tab: name });

  return () => [
    header('Permissions', {}, button('Add permission…', () => grant(), { main: true, disabled: mayNotAdminister() })),
    accessNotice(),
    tabs('Permissions', [
      ['ACLs', link(null), tab() === 'acls'],
      [['Denials', Boolean(lacking.data?.total) && h('span.dim', ` ${count(lacking.data?.total)}`)], link('denials'), tab() === 'denials'],
      ['Check', link('check'), tab() === 'check'],
    ]),
    tab() === 'acls' && [
      lacking.data && lastDenial(lacking.data, link('denials')),
      filter(),
      card(null, loaded(acls, (list) => list && listTable(page, list, {
        ...aclSpec(mayNotAdminister()),
        sort: 'principal',
        empty: empty('No ACLs yet', 'Where permissions are enforced, nothing is allowed without an ACL or a built-in role:', commandLine('acl allow', ['billing', 'consume'], { topic: 'orders', group: 'billing' })),
      }), { need })),
    ],
    tab() === 'denials' && [filter(), card(null, loaded(denials, (list) => list && listTable(page, list, denialSpec()), { need }))],
    tab() === 'check' && check(),
  ];
}

/** @param {Schemas['DenialList']} list @param {string} link */
function lastDenial({ items: [last], total }, link) {
  return last && Date.now() - last.last_ms < RECENT_MS && causes([{
    level: 'warn',
    title: `${shown(last.principal)} lacked the permission to ${last.operation} ${resourceText({ resource: last.resource, name: last.name })}, ${ago(last.last_ms)}.`,
    text: total > 1 && `${plural(total - 1, 'other request lacks', 'other requests lack')} one too.`,
    action: ['Show denials', link],
  }]);
}
