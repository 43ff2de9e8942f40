// The page Mirrors: the list of the mirrors that fill this cluster, or one of them.

import { href } from '../../kit/address.js';
import { api } from '../../kit/api.js';
import { filterBox } from '../../kit/controls.js';
import { h } from '../../kit/dom.js';
import { count, plural } from '../../kit/format.js';
import { card, header, updated } from '../../kit/layout.js';
import { isRestricted } from '../../kit/session.js';
import { empty, loaded } from '../../kit/states.js';
import { listQuery, listTable } from '../../kit/table.js';
import { shown } from '../../kit/text.js';
import { mirrorPage } from './mirror.js';
import { skipsOf, stateOf, syncedOf } from './words.js';

/** @import { Page } from '../../kit/page.js' */

/** @param {Page} page */
export default function mirrors(page) {
  const [name] = page.path;
  if (name !== undefined) return mirrorPage(page, name);
  const list = page.poll((signal) => api.get('/mirrors', { query: listQuery(page, 'name'), signal }));
  const seen = () => (isRestricted() ? ' that you may see' : '');
  return () => [
    header('Mirrors', { facts: list.data && `${plural(list.data.total, 'mirror')}${seen()}` }, updated(list)),
    h('div.row', filterBox(page, { placeholder: 'Part of a name' })),
    card(null, loaded(list, (data) => listTable(page, data, {
      label: 'Mirrors',
      sort: 'name',
      key: (mirror) => mirror.name,
      href: (mirror) => href(['mirrors', mirror.name]),
      empty: empty(`No mirrors${seen()}`,
        'A mirror has the topics of another cluster, at the same offsets. It appears here when its copier runs:',
        'flowstone mirror run edge.toml'),
      columns: [
        { title: 'Mirror', sort: 'name', cell: (mirror) => shown(mirror.name) },
        { title: 'State', cell: stateOf },
        { title: 'Synced', sort: 'synced_age_ms', right: true, cell: syncedOf },
        { title: 'Lag', sort: 'lag_offsets', right: true, wide: true, cell: (it) => count(it.promoted ? null : it.lag_offsets) },
        { title: 'Skipped', right: true, wide: true, cell: skipsOf },
        { title: 'Topics', right: true, wide: true, cell: (mirror) => count(mirror.topics.length) },
        { title: 'Source cluster', wide: true, cell: (mirror) => h('span.m', shown(mirror.source_cluster_id)) },
      ],
    }))),
  ];
}
