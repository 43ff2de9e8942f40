// The dialog that writes one record, a new one or an edited copy.

import { api } from '../../kit/api.js';
import { change } from '../../kit/dialog.js';
import { h } from '../../kit/dom.js';
import { area, choice, field } from '../../kit/fields.js';
import { bytes } from '../../kit/format.js';
import { commandLine, quote } from '../../kit/shell.js';
import { shown } from '../../kit/text.js';
import { draftOf, recordOf } from './draft.js';
import { tokenize } from './json.js';

/** @import { Values } from '../../kit/dialog.js' */
/** @import { Row } from './listing.js' */

/** A longer record is not written into the command. */
const COMMAND_CHARS_MAX = 2000;
const FORMS = [['text', 'Text or JSON'], ['hex', 'Bytes in hex'], ['null', 'Null (tombstone)']];

/**
 * Returns where the record was stored, or nothing if the user cancelled.
 * @param {string} topic
 * @param {Row} [original] A whole record to begin with. It may also be sent to another topic.
 */
export function produce(topic, original) {
  const draft = draftOf(original);
  /** @param {Values} values */
  const target = (values) => values.topic?.trim() || topic;
  return change({
    title: original ? 'Produce again' : `Produce to ${topic}`,
    verb: 'Produce',
    fields: (values) => [
      original && field('Topic', 'topic', { value: topic, required: true }),
      h('div.row',
        field('Key', 'key', { value: draft.key, class: 'm', placeholder: 'null' }),
        field('Partition', 'partition', { type: 'number', min: 0, placeholder: 'Chosen by the key' })),
      draft.form === 'large'
        ? h('p.dim', `The value has ${bytes(draft.size)}, too much to edit here. It is sent unchanged.`)
        : [
          area('Value', 'value', {
            value: draft.value, rows: 6, class: 'm', hidden: values.form === 'null', hint: hintOn(values),
          }),
          choice('Store the value as', 'form', FORMS, { value: draft.form }),
        ],
      area('Headers', 'headers', { value: draft.headers, rows: 2, class: 'm', placeholder: 'name=value, one on each line' }),
    ],
    command: (values) => {
      const line = JSON.stringify(recordOf(values, draft, original));
      const flags = { input: 'json', partition: values.partition };
      if (line.length > COMMAND_CHARS_MAX) return commandLine('produce', [target(values), 'record.json'], flags);
      return `printf '%s\\n' ${quote(line)} | ${commandLine('produce', [target(values)], flags)}`;
    },
    run: async (values) => {
      const record = { ...recordOf(values, draft, original), partition: values.partition ? Number(values.partition) : null };
      const { results } = await api.post('/topics/{topic}/records',
        { path: { topic: target(values) }, body: { records: [record] } });
      return { topic: target(values), ...results[0] };
    },
    done: (stored) => `Stored in ${shown(stored.topic)}, partition ${stored.partition}, at offset ${stored.offset}`,
  });
}

/** @param {Values} values */
function hintOn({ value = '', form }) {
  const isBroken = form === 'text' && /^\s*[{[]/.test(value) && !tokenize(value);
  return isBroken && 'This is not valid JSON. It is stored as it is written.';
}
