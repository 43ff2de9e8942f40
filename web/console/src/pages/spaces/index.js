// The page Spaces: the list of the spaces with each limit beside its use, or one of them.

import { href } from '../../kit/address.js';
import { api } from '../../kit/api.js';
import { filterBox } from '../../kit/controls.js';
import { h } from '../../kit/dom.js';
import { plural } from '../../kit/format.js';
import { card, header, updated, warning } from '../../kit/layout.js';
import { prose } from '../../kit/prose.js';
import { commandLine } from '../../kit/shell.js';
import { empty, loaded } from '../../kit/states.js';
import { listQuery, listTable } from '../../kit/table.js';
import { shown } from '../../kit/text.js';
import { LIMITS, ownerOf, stateOf, useOf } from './limits.js';
import { spacePage } from './space.js';

/** @import { Page } from '../../kit/page.js' */
/** @import { Space } from './limits.js' */

/** @param {Page} page */
export default function spaces(page) {
  const [name] = page.path;
  if (name !== undefined) return spacePage(page, name);
  const list = page.poll((signal) => api.get('/spaces', { query: listQuery(page, 'name'), signal }));
  const owned = () => (list.data?.is_complete ? '' : ' that you own');
  return () => [
    header('Spaces', { facts: list.data && `${plural(list.data.total, 'space')}${owned()}` }, updated(list)),
    list.data?.warnings.map((text) => warning(prose(text))),
    h('div.row', filterBox(page, { placeholder: 'Part of a name' })),
    card(null, loaded(list, (data) => listTable(page, data, {
      label: 'Spaces',
      sort: 'name',
      key: (space) => space.name,
      href: (space) => href(['spaces', space.name]),
      empty: empty(`No spaces${owned()}`,
        'A space gives a team the names that begin with a prefix, and limits what they use. An administrator creates it:',
        commandLine('space create', ['ads'], { prefix: 'ads.', owner: 'Role:team-ads', partitions: 500, disk: '2TB' })),
      columns: [
        { title: 'Space', sort: 'name', cell: (space) => h('div.name', { title: shown(space.name) }, shown(space.name)) },
        { title: 'State', cell: (space) => h('div.wrap', stateOf(space)) },
        { title: 'Owner', wide: true, cell: (space) => h('div.name', ownerOf(space)) },
        ...LIMITS.map((limit) => ({
          title: limit.title,
          sort: limit.name,
          right: true,
          wide: true,
          cell: (/** @type {Space} */ space) => useOf(space, limit),
        })),
      ],
    }))),
  ];
}
