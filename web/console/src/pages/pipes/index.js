// The page Pipes: what the runner of each pipe has last reported.

import { api } from '../../kit/api.js';
import { filterBox } from '../../kit/controls.js';
import { h, styles } from '../../kit/dom.js';
import { ago, bytes, count, plural } from '../../kit/format.js';
import { card, causes, flag, header, updated } from '../../kit/layout.js';
import { isRestricted } from '../../kit/session.js';
import { empty, loaded } from '../../kit/states.js';
import { listQuery, listTable } from '../../kit/table.js';
import { shown } from '../../kit/text.js';
import { causesOf, lagOf, stateOf } from './words.js';

/** @import { Page } from '../../kit/page.js' */

await styles(new URL('pipes.css', import.meta.url));

/** @param {Page} page */
export default function pipes(page) {
  const list = page.poll((signal) => api.get('/pipes', { query: listQuery(page, 'name'), signal }));
  const seen = () => (isRestricted() ? ' that you may see' : '');
  return () => [
    header('Pipes', { facts: list.data && `${plural(list.data.total, 'pipe')}${seen()}` }, updated(list)),
    list.data && causes(causesOf(list.data.items)),
    h('div.row', filterBox(page, { placeholder: 'Part of a name' })),
    card(null, loaded(list, (data) => listTable(page, data, {
      label: 'Pipes',
      sort: 'name',
      key: (pipe) => pipe.name,
      empty: empty(`No pipes${seen()}`,
        'A pipe copies changes from or to PostgreSQL, calls a webhook, or keeps an SQL query running. It appears here when it runs:',
        'flowstone pipe run shop.toml'),
      columns: [
        { title: 'Pipe', sort: 'name', cell: (pipe) => h('b', shown(pipe.name)) },
        { title: 'State', cell: (pipe) => h('div.wrap', stateOf(pipe)) },
        { title: 'From and to', wide: true, cell: ends },
        { title: 'Lag', right: true, cell: lagOf },
        { title: 'Held WAL', sort: 'held_bytes', right: true, wide: true, cell: (pipe) => bytes(pipe.held_bytes) },
        { title: 'Records', right: true, wide: true, cell: (pipe) => count(pipe.state === 'unknown' ? null : pipe.records) },
        { title: 'Bad', right: true, wide: true, cell: (pipe) => leftOut(pipe, pipe.bad_records) },
        { title: 'Late', right: true, wide: true, cell: (pipe) => leftOut(pipe, pipe.late_records) },
        { title: 'Reported', right: true, wide: true, cell: (pipe) => ago(pipe.reported_ms) },
      ],
    }))),
  ];
}

/** @param {{ from: string, to: string }} pipe */
function ends({ from, to }) {
  return from ? h('div.wrap.pipe-ends', h('div', shown(from)), h('div.dim', 'to ', shown(to))) : count(null);
}

/** @param {{ state: string }} pipe @param {number} records */
function leftOut({ state }, records) {
  return records > 0 ? flag('warn', count(records)) : h('span.dim', count(state === 'unknown' ? null : records));
}
