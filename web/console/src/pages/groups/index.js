// The page Groups: the list of all groups, or one of them.

import { api } from '../../kit/api.js';
import { filterBox, select } from '../../kit/controls.js';
import { h } from '../../kit/dom.js';
import { listed } from '../../kit/format.js';
import { card, causes, header, updated } from '../../kit/layout.js';
import { empty, loaded } from '../../kit/states.js';
import { listQuery, listTable } from '../../kit/table.js';
import { groupPage } from './group.js';
import { judged } from './load.js';
import { GROUP_ROWS, groupColumns, noGroups } from './table.js';
import { groupCauses } from './words.js';

/** @import { Page } from '../../kit/page.js' */

const ORDER = '-lag_seconds';

/** @param {Page} page */
export default function groups(page) {
  const [name] = page.path;
  if (name !== undefined) return groupPage(page, name);

  const list = page.poll(async (signal) => {
    const query = { ...listQuery(page, ORDER), members: page.get('members') ? true : undefined };
    return judged(await api.get('/groups', { query, signal }), signal);
  });
  return () => [
    header('Groups', { facts: list.data && listed(list.data, 'group') }, updated(list)),
    causes(groupCauses(list.data?.items ?? [])),
    h('div.row',
      filterBox(page, { placeholder: 'Part of a name' }),
      select('Which groups', [['', 'All groups'], ['true', 'With members']], page.get('members'), (members) => page.set({ members, cursor: null }))),
    card(null, loaded(list, (data) => listTable(page, data, {
      ...GROUP_ROWS,
      label: 'Groups',
      sort: ORDER,
      columns: Object.values(groupColumns),
      empty: data.missing.length > 0 || page.get('members') ? empty('No groups to show') : noGroups(),
    }))),
  ];
}
