// The page Overview: what is wrong, what flows, and which groups are behind.

import { href } from '../../kit/address.js';
import { api } from '../../kit/api.js';
import { chart } from '../../kit/chart.js';
import { h } from '../../kit/dom.js';
import { clock, count, duration, plural, rate } from '../../kit/format.js';
import { axis, latest, points, pollHistory, rangePicker } from '../../kit/history.js';
import { card, cardWith, causes, header, updated } from '../../kit/layout.js';
import { session } from '../../kit/session.js';
import { denied, empty, loaded } from '../../kit/states.js';
import { table } from '../../kit/table.js';
import { shown } from '../../kit/text.js';
import { archiveCauses, summary } from '../backups/words.js';
import { healthCauses, healthNotes, movingFact } from '../brokers/health.js';
import { BROKER_ROWS, brokerColumns, versions } from '../brokers/table.js';
import { worstGroups } from '../groups/load.js';
import { isTrouble } from '../groups/outlook.js';
import { GROUP_ROWS, groupColumns, noGroups } from '../groups/table.js';
import { groupCauses } from '../groups/words.js';
import { mirrorCauses } from '../mirrors/words.js';
import { mapCard, pollSmallMap } from '../replicas/map.js';
import { longTransactions, transactionCauses } from '../transactions/long.js';
import { trafficCharts } from './charts.js';
import { firstSteps } from './first-steps.js';

/** @import { Schemas } from '../../kit/api.js' */
/** @import { Page } from '../../kit/page.js' */
/** @import { Polled } from '../../kit/poll.js' */
/** @typedef {Polled<Awaited<ReturnType<typeof worstGroups>>>} Groups */

const ROWS = 6;
const ONCE = { key: () => '' };

/** @param {Page} page */
export default function overview(page) {
  const groups = page.poll(worstGroups, ONCE);
  return session().allowed.includes('describe') ? wholeCluster(page, groups) : ownPart(page, groups);
}

/** @param {Page} page @param {Groups} groups */
function wholeCluster(page, groups) {
  const health = page.poll((signal) => api.get('/cluster/health', { signal }), ONCE);
  const map = pollSmallMap(page);
  const history = pollHistory(page);
  const transactions = page.poll(longTransactions, ONCE);
  return () => {
    const isNew = map.data?.total === 0 && map.data.missing.length === 0 && !map.error;
    const facts = [health.data && plural(health.data.brokers.length, 'broker'), map.data && plural(map.data.total, 'topic'), map.data && partitionsFact(map.data, health.data)];
    const archive = health.data?.archive;
    return [
      header('Overview', { facts: [...facts, movingFact(health.data), archive && summary(archive)].filter(Boolean).join(' · ') },
        !isNew && history.data && lastStart(page, history.data),
        updated(health),
        !isNew && rangePicker(page, history.data)),
      causes([
        ...(health.data ? healthCauses(health.data) : []),
        ...archiveCauses(archive),
        ...mirrorCauses(health.data),
        ...groupCauses(groups.data?.items ?? []),
        ...transactionCauses(transactions.error ? [] : transactions.data?.items ?? []),
        ...healthNotes(health.data),
      ]),
      isNew ? [firstSteps(), brokersCard(health)] : [
        loaded(history, (data) => trafficCharts(page, data, 'cluster', (times) => lagChart(data, times, groups))),
        h('div.two', groupsCard(groups), brokersCard(health)),
        mapCard(map, health.data?.brokers ?? []),
      ],
    ];
  };
}

/** The brokers' figures count internal topics too, so both numbers are given. @param {Schemas['ReplicaMap']} map @param {Schemas['Health']} [health] */
function partitionsFact({ partitions }, health) {
  const all = health?.partitions_total ?? 0;
  const text = plural(partitions, 'partition');
  return all > partitions ? `${text} (${count(all)} with internal topics)` : text;
}

/** The page of a user who may not describe the cluster. @param {Page} page @param {Groups} groups */
function ownPart(page, groups) {
  const topics = page.poll((signal) => api.get('/topics', { query: { sort: '-bytes_in', limit: ROWS }, signal }), ONCE);
  return () => [
    header('Overview', { facts: 'The topics and groups that you may see' }, updated(groups)),
    causes(groupCauses(groups.data?.items ?? [])),
    h('div.two', groupsCard(groups), cardWith('Busiest topics', allLink('topics', topics.data?.total), loaded(topics, ({ items }) => table(items, {
      label: 'Topics',
      key: ({ name }) => name,
      href: ({ name }) => href(['topics', name]),
      empty: empty('No topics that you may see'),
      columns: [
        { title: 'Topic', cell: ({ name }) => shown(name) },
        { title: 'Records', right: true, cell: ({ records }) => count(records) },
        { title: 'Written', right: true, cell: ({ rates }) => rate(rates.bytes_in) },
      ],
    })))),
    card('Health and traffic', denied({ operation: 'describe' })),
  ];
}

/** Explains the latest mark in the charts. @param {Page} page @param {Schemas['History']} history */
function lastStart(page, history) {
  const { from, marks } = axis(page, history);
  const [last] = marks.filter(({ time }) => time >= from).sort((a, b) => b.time - a.time);
  return last && h('span.dim.wide', `┊ ${last.text}, ${clock(last.time, 'minutes')}\u2003`);
}

/** @param {Schemas['History']} history @param {{ from: number, to: number }} times @param {Groups} groups */
function lagChart(history, times, groups) {
  const series = points(history, 'cluster', 'lag_seconds', 1000);
  const worst = groups.data?.items.toSorted((a, b) => Number(b.lag_seconds) - Number(a.lag_seconds))[0];
  const seconds = worst?.lag_seconds ?? null;
  // A group that is missing, or whose lag is not known, may be further behind.
  const isKnown = !groups.error && groups.data?.missing.length === 0 && groups.data.items.every(({ lag }) => lag !== null);
  const largest = seconds === null ? latest(series) : Number(seconds) * 1000;
  return chart({
    ...times,
    title: 'Largest lag',
    value: duration(isKnown || seconds ? largest : null),
    unit: worst && Boolean(seconds) && [!isKnown && 'or more · ', shown(worst.group)],
    format: duration,
    scale: 'time',
    series: [{ points: series, tone: worst && isTrouble(worst.outlook) ? 'warn' : 'accent' }],
  });
}

/** @param {Groups} groups */
function groupsCard(groups) {
  const { name, lag, records, trend, outlook } = groupColumns;
  return cardWith('Groups by lag', allLink('groups', groups.data?.total), loaded(groups, ({ items, missing }) => table(items.slice(0, ROWS), {
    ...GROUP_ROWS,
    label: 'Groups',
    columns: [name, lag, records, trend, outlook],
    empty: missing.length > 0 ? empty('No groups to show') : noGroups(),
  })));
}

/** @param {Polled<Schemas['Health']>} health */
function brokersCard(health) {
  const all = health.data?.brokers ?? [];
  const note = all.length > ROWS ? allLink('brokers', all.length) : h('span.dim', versions(all));
  return cardWith('Brokers', note, loaded(health, (data) => {
    const { name, state, leaders, written, disk } = brokerColumns(data, Boolean(health.error));
    const ails = (/** @type {Schemas['Broker']} */ { id }) => Number(data.causes.some(({ broker }) => broker === id));
    const listed = all.length > ROWS ? all.toSorted((a, b) => ails(b) - ails(a)).slice(0, ROWS) : all;
    // Half a page has no room for addresses.
    const idOnly = { ...name, cell: (/** @type {Schemas['Broker']} */ { id }) => id };
    return table(listed, { ...BROKER_ROWS, columns: [idOnly, state, leaders, written, disk] });
  }, { need: { operation: 'describe' } }));
}

/** @param {string} page @param {number | undefined} total */
function allLink(page, total) {
  return Boolean(total) && h('a.link', { href: href([page]), 'aria-label': `All ${count(total)} ${page}` }, `All ${count(total)}`);
}
