// One space: its limits beside their use, its clients, its rules, and the topics that break them.

import { href } from '../../kit/address.js';
import { api } from '../../kit/api.js';
import { h } from '../../kit/dom.js';
import { bytes, count, rate } from '../../kit/format.js';
import { card, causes, facts, header, updated, warning } from '../../kit/layout.js';
import { loaded } from '../../kit/states.js';
import { localTable } from '../../kit/table.js';
import { shown } from '../../kit/text.js';
import { activityCards } from './activity.js';
import { LIMITS, ownerOf, prefixOf, useOf } from './limits.js';

/** @import { Child } from '../../kit/dom.js' */
/** @import { Cause } from '../../kit/layout.js' */
/** @import { Page } from '../../kit/page.js' */
/** @import { Space } from './limits.js' */

/** @param {Page} page @param {string} name */
export function spacePage(page, name) {
  const described = page.poll((signal) => api.get('/spaces/{space}', { path: { space: name }, signal }));
  return () => [
    header(name, { parent: ['Spaces', href(['spaces'])] }, updated(described)),
    loaded(described, (space) => [
      causes(refusals(space)),
      space.used.silent_brokers.length > 0 && warning(`Some use is unknown, since these brokers have not answered: ${space.used.silent_brokers.join(', ')}.`),
      card('Limits', limits(space)),
      space.activity !== null && activityCards(page, space.activity),
      card('Definition', definition(space)),
      space.breaches.length > 0 && card('Topics that break a rule', breaches(page, space)),
    ]),
  ];
}

/** @param {Space} space @returns {Cause[]} */
function refusals({ reached }) {
  return LIMITS.filter(({ name }) => reached.includes(name)).map(({ title, refused }) => ({
    level: 'bad',
    title: `${title}: the limit is used up.`,
    text: `${refused} are refused. Free some, or ask an administrator to raise the limit.`,
  }));
}

/** @param {Space} space */
function limits(space) {
  const { bytes_in: bytesIn, bytes_out: bytesOut } = space.limits;
  const perBroker = (/** @type {number | null} */ max) => (max === null ? h('span.dim', 'No limit') : `At most ${rate(max)} on each broker`);
  const busiest = (/** @type {number | null | undefined} */ used) => typeof used === 'number' && `; ${rate(used)} on the busiest`;
  return facts([
    ...LIMITS.map((limit) => /** @type {[string, Child]} */ (
      [limit.title, [useOf(space, limit), space.limits[limit.name] === null && h('span.dim', ', no limit')]]
    )),
    ['Written', [perBroker(bytesIn), busiest(space.activity?.bytes_in)]],
    ['Read', [perBroker(bytesOut), busiest(space.activity?.bytes_out)]],
    space.used.deleted_bytes === null && ['Deleted topics', 'Of unknown size'],
    Number(space.used.deleted_bytes) > 0 && ['Deleted topics', `${bytes(space.used.deleted_bytes)}, which do not count for the limit`],
  ]);
}

/** @param {Space} space */
function definition(space) {
  return facts([
    ['Prefix', prefixOf(space)],
    ['Owner', ownerOf(space)],
    ['Topics', count(space.used.topics)],
    ['Queues', count(space.used.queues)],
    ['Rules', space.rules.length > 0 ? space.rules.map((rule) => h('div.m', shown(rule))) : h('span.dim', 'None')],
    space.mirror !== null && ['Copied by', h('a.link', { href: href(['mirrors', space.mirror]) }, shown(space.mirror))],
  ]);
}

/** @param {Page} page @param {Space} space */
function breaches(page, { breaches: first, breach_count: all }) {
  return [
    localTable(page, first, {
      label: 'Topics that break a rule',
      key: ({ topic, rule }) => `${topic} ${rule}`,
      href: ({ topic }) => href(['topics', topic, 'settings']),
      columns: [
        { title: 'Topic', cell: ({ topic }) => h('div.name', { title: shown(topic) }, shown(topic)) },
        { title: 'Rule', cell: ({ rule }) => h('div.wrap.m', shown(rule)) },
        { title: 'Its value', right: true, wide: true, cell: ({ value }) => shown(value) },
      ],
    }),
    all > first.length && h('p.pad.dim', `These are the first ${count(first.length)} of ${count(all)}.`),
  ];
}
