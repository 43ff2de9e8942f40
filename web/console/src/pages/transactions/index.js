// The page Transactions: which are open and for how long, and the dialog that aborts one.

import { href } from '../../kit/address.js';
import { api } from '../../kit/api.js';
import { button, filterBox, select } from '../../kit/controls.js';
import { change } from '../../kit/dialog.js';
import { h } from '../../kit/dom.js';
import { count, duration, listed, plural, time } from '../../kit/format.js';
import { card, causes, facts, flag, header, updated } from '../../kit/layout.js';
import { refusal, session } from '../../kit/session.js';
import { commandLine } from '../../kit/shell.js';
import { empty, loaded } from '../../kit/states.js';
import { listQuery, listTable } from '../../kit/table.js';
import { shown } from '../../kit/text.js';
import { isLong, openFor, transactionCauses } from './long.js';

/** @import { Schemas } from '../../kit/api.js' */
/** @import { Page } from '../../kit/page.js' */
/** @typedef {Schemas['TransactionSummary']} Summary */

const STATES = {
  empty: 'None yet',
  ongoing: 'Open',
  prepare_commit: 'Committing',
  prepare_abort: 'Aborting',
  complete_commit: 'Committed',
  complete_abort: 'Aborted',
};

/** @param {Page} page */
export default function transactions(page) {
  const [id] = page.path;
  return id === undefined ? listPage(page) : transactionPage(page, id);
}

/** @param {Page} page */
function listPage(page) {
  const list = page.poll((signal) => api.get('/transactions', { query: { ...listQuery(page, 'started_at'), open: page.get('open') ? true : undefined }, signal }));
  return () => [
    header('Transactions', { facts: list.data && listed(list.data, 'transactional id') }, updated(list)),
    causes(transactionCauses(list.data?.items ?? [])),
    h('div.row',
      filterBox(page, { placeholder: 'Part of an id' }),
      select('Which transactions', [['', 'All ids'], ['true', 'Open now']], page.get('open'), (open) => page.set({ open, cursor: null }))),
    card(null, loaded(list, (data) => listTable(page, data, {
      label: 'Transactions',
      sort: 'started_at',
      key: (row) => row.transactional_id,
      href: (row) => href(['transactions', row.transactional_id]),
      empty: data.missing.length > 0 || page.get('open')
        ? empty('No transactions to show')
        : empty('No transactions yet', 'A producer with a transactional id writes records that readers see all or not at all:', `echo hello | ${commandLine('produce', ['TOPIC'], { 'transactional-id': 'ID' })}`),
      columns: [
        { title: 'Transactional id', sort: 'transactional_id', cell: (row) => shown(row.transactional_id) },
        { title: 'State', cell: state },
        { title: 'Open for', sort: 'started_at', cell: (row) => duration(openFor(row)) },
        { title: 'Timeout', right: true, wide: true, cell: (row) => duration(row.timeout_ms) },
        { title: 'Partitions', right: true, wide: true, cell: (row) => count(row.partitions) },
        { title: '', right: true, wide: true, cell: (row) => row.state === 'ongoing' && abortButton(row) },
      ],
    }))),
  ];
}

/** @param {Page} page @param {string} id */
function transactionPage(page, id) {
  const described = page.poll((signal) => api.get('/transactions/{transaction}', { path: { transaction: id }, signal }));
  return () => [
    header(id, { parent: ['Transactions', href(['transactions'])] }, updated(described), described.data && abortButton(described.data)),
    described.data && causes(transactionCauses([described.data]).map((cause) => ({ ...cause, action: undefined }))),
    card('Latest transaction', loaded(described, (data) => facts([
      ['State', state(data)],
      data.started_at !== null && ['Open for', [duration(openFor(data)), h('span.dim', ` · since ${time(data.started_at)}`)]],
      ['Timeout', duration(data.timeout_ms)],
      data.written.length > 0 && ['Written to', places(data.written)],
      data.groups.length > 0 && ['Commits for', data.groups.map((group, index) => [index > 0 && ', ', h('a', { href: href(['groups', group]) }, shown(group))])],
      data.pending.length > 0 && ['Waits for', places(data.pending)],
      ['Producer', `${data.producer_id}, epoch ${data.producer_epoch}`],
      ['Coordinator', `Broker ${data.coordinator}`],
    ]), { need: { operation: 'describe', transactionalId: id } })),
  ];
}

/** @param {Summary} summary */
function state(summary) {
  const text = STATES[summary.state];
  return isLong(summary) ? flag('warn', text) : h('span', { class: summary.started_at === null && 'dim' }, text);
}

/** @param {Schemas['TopicPartition'][]} partitions */
function places(partitions) {
  return [...Map.groupBy(partitions, ({ topic }) => topic)].map(([topic, own]) => (
    h('div', h('a', { href: href(['topics', topic]) }, shown(topic)), ` ${own.map(({ partition }) => partition).join(', ')}`)
  ));
}

/** @param {Summary} summary */
function abortButton({ transactional_id: id, state: now, partitions }) {
  const abort = () => change({
    title: `Abort the transaction of ${id}`,
    verb: 'Abort transaction',
    danger: true,
    intro: `Readers of committed records will skip what it wrote to ${plural(partitions, 'partition')}, and go on. Its producer is fenced: it fails, and must start again.`,
    command: () => commandLine('txn abort', [id]),
    run: () => api.post('/transactions/{transaction}/abort', { path: { transaction: id } }),
    done: () => `The transaction of ${shown(id)} was aborted`,
  });
  const disabled = refusal(session().allowed, { operation: 'alter' }) ?? (now !== 'ongoing' && 'No transaction of this id is open.');
  return button('Abort…', abort, { danger: true, disabled, label: `Abort ${shown(id)}` });
}
