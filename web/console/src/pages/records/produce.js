// The dialog that writes one record, a new one or an edited copy.

import { api } from '../../kit/api.js';
import { change } from '../../kit/dialog.js';
import { h } from '../../kit/dom.js';
import { area, choice, field } from '../../kit/fields.js';
import { bytes } from '../../kit/format.js';
import { commandLine, quote } from '../../kit/shell.js';
import { shown } from '../../kit/text.js';
import { Destination } from './destination.js';
import { draftOf, isKeyKept, keyOf, recordOf } from './draft.js';
import { tokenize } from './json.js';
import { TYPE_CHOICES } from './readings.js';

/** @import { Values } from '../../kit/dialog.js' */
/** @import { Forms } from './forms.js' */
/** @import { Row } from './listing.js' */

/** A longer record is not written into the command. */
const COMMAND_CHARS_MAX = 2000;
const FORMS = [['text', 'Text or JSON'], ['hex', 'Bytes in hex'], ...TYPE_CHOICES];

/**
 * Returns where the record was stored, or nothing if the user cancelled.
 * @param {string} topic
 * @param {Row | undefined} original A whole record to begin with. It may also be sent to another topic.
 * @param {Forms} forms
 */
export function produce(topic, original, forms) {
  const draft = draftOf(original, forms);
  const closed = new AbortController();
  const destination = new Destination(closed.signal);
  /** @param {Values} values */
  const target = (values) => values.topic?.trim() || topic;
  /** The original's partition, while topic and key are its own. Its producer may place keys by any rule. @param {Values} values */
  const kept = (values) => (original && target(values) === topic && isKeyKept(values, draft) ? original.partition : undefined);
  /** @param {Values} values */
  const partitionOf = (values) => (values.partition ? Number(values.partition) : kept(values) ?? null);
  /** @param {Values} values */
  const whereTo = (values) => {
    // The first draw has no values yet.
    if (!values.type) return false;
    try {
      const key = keyOf(values, draft, original);
      return destination.view({ topic: target(values), key, partition: partitionOf(values), keyAt: kept(values) });
    } catch {
      // Submitting the form tells what is wrong with the key.
      return false;
    }
  };
  return change({
    title: original ? 'Produce again' : `Produce to ${topic}`,
    verb: 'Produce',
    fields: (values) => [
      original && field('Topic', 'topic', { value: topic, required: true }),
      h('div.row',
        field('Key', 'key', { value: draft.key, class: 'm', placeholder: 'null' }),
        choice('Its type', 'type', FORMS, { value: draft.type }),
        field('Partition', 'partition', { type: 'number', min: 0, placeholder: `${kept(values) ?? 'Chosen by the key'}` })),
      h('div', { 'aria-live': 'polite' }, whereTo(values)),
      draft.form === 'large'
        ? h('p.dim', `The value has ${bytes(draft.size)}, too much to edit here. It is sent unchanged.`)
        : [
          area('Value', 'value', {
            value: draft.value, rows: 6, class: 'm', hidden: values.form === 'null', hint: hintOn(values),
          }),
          choice('Store the value as', 'form', [...FORMS, ['null', 'Null (tombstone)']], { value: draft.form }),
        ],
      area('Headers', 'headers', { value: draft.headers, rows: 2, class: 'm', placeholder: 'name=value or name=17 (long), one on each line' }),
    ],
    command: (values) => {
      const line = JSON.stringify(recordOf(values, draft, original));
      const flags = { input: 'json', partition: partitionOf(values) };
      if (line.length > COMMAND_CHARS_MAX) return commandLine('produce', [target(values), 'record.json'], flags);
      return `printf '%s\\n' ${quote(line)} | ${commandLine('produce', [target(values)], flags)}`;
    },
    run: async (values) => {
      const record = { ...recordOf(values, draft, original), partition: partitionOf(values) };
      const { results } = await api.post('/topics/{topic}/records',
        { path: { topic: target(values) }, body: { records: [record] } });
      return { topic: target(values), ...results[0] };
    },
    done: (stored) => `Stored in ${shown(stored.topic)}, partition ${stored.partition}, at offset ${stored.offset}`,
  }).finally(() => closed.abort());
}

/** @param {Values} values */
function hintOn({ value = '', form }) {
  const isBroken = form === 'text' && /^\s*[{[]/.test(value) && !tokenize(value);
  return isBroken && 'This is not valid JSON. It is stored as it is written.';
}
