// The tabs Groups, Settings and Permissions of a topic. Their tables are those of the pages of the same names.

import { href } from '../../kit/address.js';
import { api } from '../../kit/api.js';
import { button, filterBox } from '../../kit/controls.js';
import { h } from '../../kit/dom.js';
import { card, cardWith } from '../../kit/layout.js';
import { isRestricted, refusal } from '../../kit/session.js';
import { commandLine } from '../../kit/shell.js';
import { denied, empty, loaded } from '../../kit/states.js';
import { listQuery, listTable } from '../../kit/table.js';
import { judged } from '../groups/load.js';
import { GROUP_ROWS, groupColumns } from '../groups/table.js';
import { accessNotice, aclSpec, grant, mayNotAdminister } from '../permissions/acls.js';
import { settingsTable } from '../settings/table.js';
import { PARTITIONER, placementRemark, pollPlacement } from './placement.js';

/** @import { Child } from '../../kit/dom.js' */
/** @import { Page } from '../../kit/page.js' */
/** @import { Topic } from './heading.js' */

/** @typedef {(page: Page, topic: string) => (described: Topic) => Child} Tab Runs once, and returns the tab's view. */

/** @type {Tab} */
export function groupsTab(page, topic) {
  const sort = '-lag_seconds';
  const list = page.poll(async (signal) => {
    return judged(await api.get('/groups', { query: { ...listQuery(page, sort), topic }, signal }), signal);
  });
  return () => card(null, loaded(list, (data) => listTable(page, data, {
    ...GROUP_ROWS,
    label: 'Groups',
    sort,
    columns: [
      ...Object.values(groupColumns).filter((column) => column !== groupColumns.topics),
      {
        title: '',
        right: true,
        wide: true,
        cell: ({ group }) => h('a.link', { href: href(['topics', topic], { from: `group:${group}`, order: 'oldest' }) },
          'Unread records'),
      },
    ],
    empty: empty(`No group${isRestricted() ? ' that you may see' : ''} reads this topic`,
      'A group appears when a consumer joins it:',
      commandLine('consume', [topic], { group: 'billing' })),
  })));
}

/** @type {Tab} */
export function settingsTab(page, topic) {
  const need = { operation: 'describe-configs', topic };
  return (described) => (refusal(described.allowed, need) ? card(null, denied(need)) : [
    h('div.row', filterBox(page, { placeholder: 'Part of a name or of its description' })),
    card(null, settingsTable(page, described.configs, {
      source: 'topic',
      refusal: described.internal ? 'The cluster sets up its own topics.' : refusal(described.allowed, { operation: 'alter-configs', topic }),
      remark: (key) => ['flowstone.key.index', PARTITIONER].includes(key) && placementRemark(topic, pollPlacement(page, described)),
      save: (body, dryRun) => api.patch('/topics/{topic}', { path: { topic }, query: { dry_run: dryRun }, body }),
      command: ({ set = {}, unset, accept_loss: yes }) => {
        return commandLine('topic alter', [topic],
          { config: Object.entries(set).map((setting) => setting.join('=')), unset, yes });
      },
    })),
  ]);
}

/** @type {Tab} */
export function permissionsTab(page, topic) {
  const list = page.poll((signal) => api.get('/acls', { query: { ...listQuery(page, 'principal'), topic }, signal }));
  const preset = /** @type {const} */ ({ resource: 'topic', name: topic });
  return () => [
    accessNotice(),
    cardWith(
      'ACLs that cover this topic',
      [
        h('a.button', { href: href(['permissions'], { tab: 'check', ...preset }) }, 'Check a user'),
        button('Add permission…', () => grant(preset), { disabled: mayNotAdminister() }),
      ],
      loaded(list, (data) => listTable(page, data, {
        ...aclSpec(mayNotAdminister()),
        sort: 'principal',
        empty: empty(
          'No ACL covers this topic',
          'Only the built-in roles give access to it. This lets an application write:',
          commandLine('acl allow', ['billing', 'produce'], { topic }),
        ),
      }), { need: { operation: 'describe' } })),
  ];
}
