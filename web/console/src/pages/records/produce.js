// The dialog that writes one record, a new one or an edited copy.

import { api } from '../../kit/api.js';
import { change } from '../../kit/dialog.js';
import { h } from '../../kit/dom.js';
import { area, choice, field } from '../../kit/fields.js';
import { bytes } from '../../kit/format.js';
import { stringifyExact } from '../../kit/json.js';
import { warning } from '../../kit/layout.js';
import { commandLine, quote } from '../../kit/shell.js';
import { prose } from '../../kit/prose.js';
import { shown } from '../../kit/text.js';
import { usesOtherRegistry } from '../schemas/registry.js';
import { Destination } from './destination.js';
import { draftOf, isKeyKept, isToEncode, isValueKept, keyOf, recordOf } from './draft.js';
import { loadEncodings } from './encoding.js';
import { tokenize } from './json.js';
import { TYPE_CHOICES } from './readings.js';

/** @import { Values } from '../../kit/dialog.js' */
/** @import { Encodings } from './encoding.js' */
/** @import { Forms } from './forms.js' */
/** @import { Row } from './listing.js' */

/** A longer record is not written into the command. */
const COMMAND_CHARS_MAX = 2000;
const ESCAPES = 'With escapes: \\n is a line break, and \\\\ a backslash.';
const FORMS = [['text', 'Text or JSON'], ['hex', 'Bytes in hex'], ...TYPE_CHOICES];

/**
 * Returns where the record was stored, or nothing if the user cancelled.
 * @param {string} topic
 * @param {Row | undefined} original A whole record to begin with. It may also be sent to another topic.
 * @param {Forms} forms
 * @param {AbortSignal} left Aborted when the user leaves the page.
 */
export async function produce(topic, original, forms, left) {
  const encodings = await loadEncodings(topic, left);
  if (left.aborted || document.querySelector('dialog')) return undefined;
  const draft = draftOf(original, forms, encodings);
  /** @param {'key' | 'value'} root @param {Values} values */
  const encodingOf = (root, values) => ((values[root === 'key' ? 'type' : 'form'] || draft[root === 'key' ? 'type' : 'form']) === 'schema' ? encodings[root] : undefined);
  /** The example follows the chosen version. @param {'key' | 'value'} root */
  const textOf = (root) => (original || forms[root] ? undefined : encodings[root]?.example) ?? draft[root];
  /** @param {'key' | 'value'} root @param {Values} values */
  const schemaFields = (root, values) => encodingOf(root, values)?.fields(values, draft.messages[root]);
  /** @param {'key' | 'value'} root */
  const formsOf = (root) => (encodings[root] ? [encodings[root].option, ...FORMS] : FORMS);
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
      // Only the broker knows the bytes of such a key.
      if (isToEncode(key)) return false;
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
      encodings.error && warning(h('b', 'Schemas are not offered. '), prose(encodings.error.message)),
      original && field('Topic', 'topic', { value: topic, required: true }),
      h('div.row',
        field('Key', 'key', {
          value: textOf('key'), class: 'm', placeholder: 'null', hint: draft.escapes.key && values.type === 'text' && ESCAPES,
          ...encodingOf('key', values)?.verdict(values),
        }),
        choice('Its type', 'type', formsOf('key'), { value: draft.type }),
        field('Partition', 'partition', { type: 'number', min: 0, placeholder: `${kept(values) ?? 'Chosen by the key'}` })),
      schemaFields('key', values),
      h('div', { 'aria-live': 'polite' }, whereTo(values)),
      draft.form === 'large'
        ? h('p.dim', `The value has ${bytes(draft.size)}, too much to edit here. It is sent unchanged.`)
        : [
          area('Value', 'value', {
            value: textOf('value'), rows: draft.form === 'schema' ? 9 : 6, class: 'm', hidden: values.form === 'null',
            hint: original && values.form === 'schema' && isValueKept(values, draft) ? 'Not edited, so it keeps its bytes and its schema.' : hintOn(values),
            ...encodingOf('value', values)?.verdict(values),
          }),
          choice('Store the value as', 'form', [...formsOf('value'), ['null', 'Null (tombstone)']], { value: draft.form }),
          schemaFields('value', values),
        ],
      area('Headers', 'headers', {
        value: draft.headers, rows: 2, class: 'm', placeholder: 'name=value or name=17 (long), one on each line', hint: draft.escapes.headers && ESCAPES,
      }),
    ],
    command: (values) => commandOf(target(values), recordOf(values, draft, original), partitionOf(values), encodings),
    run: async (values) => {
      const record = { ...recordOf(values, draft, original), partition: partitionOf(values) };
      const { results } = await api.post('/topics/{topic}/records', { path: { topic: target(values) }, body: { records: [record] } })
        .catch((error) => {
          throw [encodings.key, encodings.value].reduce((thrown, encoding) => encoding?.explain(thrown, values) ?? thrown, error);
        });
      return { topic: target(values), ...results[0] };
    },
    done: (stored) => `Stored in ${shown(stored.topic)}, partition ${stored.partition}, at offset ${stored.offset}`,
  }).finally(() => closed.abort());
}

/** @param {string} topic @param {ReturnType<typeof recordOf>} record @param {number | null} partition @param {Encodings} encodings */
function commandOf(topic, record, partition, encodings) {
  /** @type {Record<string, unknown>} */
  const fields = { ...record };
  /** @type {Parameters<typeof commandLine>[2]} */
  const flags = { input: 'json', partition };
  for (const [root, prefix] of /** @type {const} */ ([['key', 'key-'], ['value', '']])) {
    const part = record[root];
    if (!isToEncode(part)) continue;
    // The command would need that registry's URL and login.
    if (usesOtherRegistry()) return undefined;
    // With an id, the command takes a string or null as the JSON to encode.
    Object.assign(fields, { [root]: part.json, [`${root}_schema_id`]: /^["n]/.test(part.json.text) ? encodings[root]?.id : undefined });
    const subject = part.subject !== `${topic}-${root}` && part.subject;
    Object.assign(flags, { [`${prefix}schema`]: part.schema, [`${prefix}subject`]: subject, [`${prefix}message`]: part.message });
  }
  const line = stringifyExact(fields);
  if (line.length > COMMAND_CHARS_MAX) return commandLine('produce', [topic, 'record.json'], flags);
  return `printf '%s\\n' ${quote(line)} | ${commandLine('produce', [topic], flags)}`;
}

/** @param {Values} values */
function hintOn({ value = '', form }) {
  const isBroken = form === 'text' && /^\s*[{[]/.test(value) && !tokenize(value);
  return isBroken && 'This is not valid JSON. It is stored as it is written.';
}
