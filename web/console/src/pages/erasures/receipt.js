// Shows which places still have erased records, and saves that as a file.

import { button } from '../../kit/controls.js';
import { h } from '../../kit/dom.js';
import { count, plural, time } from '../../kit/format.js';
import { stringifyExact } from '../../kit/json.js';
import { card, cardWith, facts, flag, warning } from '../../kit/layout.js';
import { table } from '../../kit/table.js';
import { shown } from '../../kit/text.js';
import { accountText } from './account.js';
import { refusals } from './erase.js';

/** @import { Schemas } from '../../kit/api.js' */
/** @typedef {Schemas['ErasureReceipt']} Receipt */

/** @param {Receipt} receipt */
export function receiptView(receipt) {
  const { keys, topics, places, replicas } = receipt;
  const tools = [
    button('Save receipt', () => save(receipt)),
    button('Save without keys', () => save({ ...receipt, keys: keys.map((it) => ({ ...it, key: null })) })),
  ];
  return [
    refusals(topics),
    topics.map(({ topic, missed_records: missed, newer_records: newer }) => [
      Boolean(missed) && warning(`${shown(topic)} has ${plural(missed, 'record')} that no erasure covers. Erase again.`),
      Boolean(newer) && warning(`${shown(topic)} has ${plural(newer, 'record')} from after the erasure.`),
    ]),
    receipt.warnings.map((text) => warning(shown(text))),
    cardWith('Receipt', tools, h('div.pad', facts([
      ['Checked', time(receipt.checked_at_ms)],
      receipt.key_file && ['File of keys', accountText(receipt.key_file)],
      ['Keys that had records', `${count(keys.filter((it) => it.had_records).length)} of ${count(keys.length)}`],
      ['Records', recordsState(receipt)],
      ['Tombstones', state(receipt.tombstone, receipt.tombstone_until_ms)],
      ['All copies', state(receipt.all_copies, receipt.all_copies_by_ms)],
      ['Out of reach', receipt.out_of_reach.map((text) => h('div', shown(text)))],
    ]))),
    places.length > 0 && card('Other copies', table(places, {
      label: 'Other copies',
      key: (it) => places.indexOf(it),
      columns: [
        { title: 'Place', cell: (it) => `${it.kind.replace('_', ' ')} ${shown(it.name)}` },
        { title: 'Topic', cell: (it) => shown(it.topic) },
        { title: 'Records', wide: true, cell: (it) => state(it.records) },
        { title: 'With tombstones', cell: (it) => state(it.all, it.until_ms) },
        { title: 'Detail', wide: true, cell: (it) => shown(it.detail) },
      ],
    })),
    card('Replicas', table(replicas, {
      label: 'Replicas',
      key: (it) => `${it.topic}/${it.partition}/${it.broker}`,
      columns: [
        { title: 'Partition', cell: (it) => `${shown(it.topic)}/${it.partition}` },
        { title: 'Broker', cell: (it) => it.broker },
        { title: 'Disk', cell: (it) => state(it.disk) },
        { title: 'Index', wide: true, cell: (it) => state(it.index) },
        { title: 'Archive', cell: (it) => it.archive && state(it.archive) },
        { title: 'Tombstone', wide: true, cell: (it) => state(it.tombstone) },
        { title: 'Problem', wide: true, cell: (it) => shown(it.problem ?? '') },
      ],
    })),
  ];
}

/** Names what still serves the records. The receipt's `records` does not count the mirrors. @param {Receipt} receipt */
function recordsState({ records, had_records: hadRecords, places }) {
  const serving = places.filter((it) => ['topic', 'table', 'mirror'].includes(it.kind) && it.records !== 'done').map((it) => `${it.kind} ${shown(it.name)}`);
  const elsewhere = serving.length > 0 && `may still be read in ${[...new Set(serving)].join(', ')}`;
  if (records !== 'done') return elsewhere ? flag('warn', `${records}; ${elsewhere}`) : state(records);
  if (elsewhere) return flag('warn', elsewhere);
  return hadRecords ? 'gone' : 'none found';
}

/** @param {string} name @param {number | null} [until] */
function state(name, until) {
  return name === 'done' ? 'gone' : flag('warn', until ? `${name}, until ${time(until)}` : name);
}

/** @param {Receipt} receipt */
function save(receipt) {
  const href = URL.createObjectURL(new Blob([stringifyExact(receipt)], { type: 'application/json' }));
  Object.assign(document.createElement('a'), { href, download: `erasure-${receipt.checked_at_ms}.json` }).click();
  URL.revokeObjectURL(href);
}
