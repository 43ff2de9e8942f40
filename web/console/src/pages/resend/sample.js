// The few records that the preview of a change shows.

import { h } from '../../kit/dom.js';
import { bytes } from '../../kit/format.js';
import { table } from '../../kit/table.js';
import { shown } from '../../kit/text.js';

/** @import { Schemas } from '../../kit/api.js' */

const KEY_CHARACTERS = 20;
const VALUE_CHARACTERS = 80;

/** @param {Schemas['Record'][]} records @param {string} label */
export function sampleTable(records, label) {
  const hasTopics = records.some(({ topic }) => topic !== records[0]?.topic);
  return table(records, {
    label,
    key: ({ topic, partition, offset }) => `${topic}/${partition}/${offset}`,
    columns: [
      { title: 'Partition', cell: ({ topic, partition }) => (hasTopics ? `${shown(topic)} / ${partition}` : partition) },
      { title: 'Offset', right: true, cell: ({ offset }) => offset },
      { title: 'Key', cell: ({ key, size }) => beginning(key, size?.key, KEY_CHARACTERS) },
      { title: 'Value', cell: ({ value, size }) => h('div.wrap', beginning(value, size?.value, VALUE_CHARACTERS)) },
    ],
  });
}

/** @param {unknown} content @param {number | undefined} size @param {number} characters */
function beginning(content, size, characters) {
  if (content === null) return h('span.dim', 'null');
  if (typeof content !== 'string') return h('span.dim', `Binary, ${bytes(size ?? 0)}`);
  const all = [...content];
  return h('span.m', shown(all.slice(0, characters).join('')), all.length > characters && '…');
}
