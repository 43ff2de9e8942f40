// The queues that read a topic.

import { href } from '../../kit/address.js';
import { api } from '../../kit/api.js';
import { h } from '../../kit/dom.js';
import { count } from '../../kit/format.js';
import { shown } from '../../kit/text.js';

/** @import { Schemas } from '../../kit/api.js' */
/** @import { Page } from '../../kit/page.js' */
/** @import { Polled } from '../../kit/poll.js' */

const NAMED_MAX = 8;

/** @type {WeakMap<Page, Polled<Schemas['QueueList']>>} */
const polls = new WeakMap();

/** A line for a topic that has a queue. @param {Page} page @param {Schemas['Topic']} topic */
export function queuesLine(page, { name, internal }) {
  if (internal) return false;
  const query = { topic: name, figures: false, limit: NAMED_MAX };
  const polled = polls.get(page) ?? page.poll((signal) => api.get('/queues', { query, signal }), { every: 30_000, key: () => '' });
  polls.set(page, polled);
  if (!polled.data) return polled.error && h('p.dim', 'Queues: not known');
  const { items, total } = polled.data;
  return total > 0 && h('p.topic-queues',
    h('span.dim', 'Queues: '),
    items.map(({ queue }, index) => [index > 0 && ', ', h('a', { href: href(['queues', queue.name]) }, shown(queue.name))]),
    total > items.length && ` and ${count(total - items.length)} more`);
}
