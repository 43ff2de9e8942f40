// What a cluster without topics shows: how to write and read a first record.

import { href } from '../../kit/address.js';
import { api } from '../../kit/api.js';
import { command } from '../../kit/controls.js';
import { h, styles } from '../../kit/dom.js';
import { session } from '../../kit/session.js';
import { flowstone, quote } from '../../kit/shell.js';

await styles(new URL('first-steps.css', import.meta.url));

export function firstSteps() {
  const url = api.url('/topics/{topic}/value', { path: { topic: 'orders' } });
  const { method, principal } = session();
  const login = method === 'password' ? `-u ${quote(principal.replace(/^User:/, ''))} ` : '';
  return h('section.card.steps',
    h('div', h('h2', 'The cluster is ready'), h('p.dim', 'It has no topics yet. This page fills as records flow.')),
    h('ol',
      h('li', h('p', h('b', 'Create a topic'), ', ', h('a', { href: href(['topics']) }, 'in the console'), ' or in a terminal'),
        command(flowstone('topic', 'create', 'orders', '--partitions', 3))),
      h('li', h('p', h('b', 'Write records'), ', with the program or over HTTP'),
        command(`echo hello | ${flowstone('produce', 'orders')}`), command(`curl ${login}-d hello ${quote(url)}`)),
      h('li', h('p', h('b', 'Read them'), ' in a group, which remembers its position'),
        command(flowstone('consume', 'orders', '--group', 'billing', '--from', 'start')))));
}
