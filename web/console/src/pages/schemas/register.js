// The dialog that checks a schema against a subject, and then registers it.

import { go } from '../../kit/address.js';
import { change } from '../../kit/dialog.js';
import { h } from '../../kit/dom.js';
import { area, choice, field } from '../../kit/fields.js';
import { flag } from '../../kit/layout.js';
import { commandLine, quote } from '../../kit/shell.js';
import { prose } from '../../kit/prose.js';
import { shown } from '../../kit/text.js';
import { compact } from '../records/json.js';
import { obstacle } from './changes.js';
import { ask, FORMATS, pathOf, subjectLink, unless } from './registry.js';
import { referenceLines, textOf } from './source.js';

/** @import { Values } from '../../kit/dialog.js' */
/** @import { Source, Subject, Version } from './registry.js' */

/** A longer schema is not written into the command. */
const COMMAND_CHARS_MAX = 300;
const LATEST = -1;
/** @type {Record<string, [file: string, example: string]>} */
const FILES = {
  AVRO: ['schema.avsc', '{\n  "type": "record",\n  "name": "Order",\n  "fields": [{"name": "total", "type": "long"}]\n}'],
  PROTOBUF: ['schema.proto', 'syntax = "proto3";\n\nmessage Order {\n  int64 total = 1;\n}'],
  JSON: ['schema.json', '{\n  "type": "object",\n  "properties": {"total": {"type": "integer"}},\n  "additionalProperties": false\n}'],
};

export async function createSubject() {
  const stored = await addVersion();
  if (stored) go(subjectLink(stored.subject));
}

/** A user who may not register can still check. @param {Subject} [subject] @param {Version} [base] The version to begin with. */
export function addVersion(subject, base) {
  const nameOf = (/** @type {Values} */ values) => subject?.subject ?? values.subject?.trim() ?? '';
  const [text, references] = base ? [textOf(base), referenceLines(base).join('\n')] : ['', ''];
  const checkIsNew = async (/** @type {Values} */ values) => {
    if (subject || !await unless(ask('GET', `${pathOf('subjects', nameOf(values))}/versions`), 404)) return;
    throw new Error(`The subject ${shown(nameOf(values))} exists already. To add a version, open it and choose New version.`);
  };
  return change({
    title: subject ? `New version of ${subject.subject}` : 'Create subject',
    verb: 'Register',
    fields: ({ format }) => [
      h('div.row',
        !subject && field('Subject', 'subject', { required: true, pattern: '.*\\S.*', hint: 'TOPIC-value or TOPIC-key, for a topic’s records' }),
        choice('Format', 'format', [...FORMATS], { value: base?.schemaType ?? 'AVRO' })),
      area('Schema', 'schema', { value: text, rows: 12, required: true, placeholder: FILES[format || 'AVRO']?.[1] }),
      area('References', 'references', { value: references, rows: 1, placeholder: 'NAME=SUBJECT:VERSION', hint: 'One on each line' }),
      (base?.metadata ?? base?.ruleSet) && h('p.dim', 'A new version keeps the metadata and rules of the latest one.'),
    ],
    plan: async (values, signal) => {
      await checkIsNew(values);
      const [name, input] = [nameOf(values), { body: sourceOf(values, base), query: { verbose: true }, signal }];
      /** @type {{ messages: string[], warnings?: string[] }} */
      const { messages, warnings = [] } = await ask('POST', `${pathOf('compatibility/subjects', name)}/versions`, input);
      /** @type {Version | undefined} */
      const known = await unless(ask('POST', pathOf('subjects', name), input), 404, 422);
      return { reasons: known ? [] : messages, warnings, known };
    },
    showPlan: ({ reasons, warnings, known }) => h('div.plan', { role: 'status', ref: (element) => element.scrollIntoView({ block: 'center' }) },
      reasons.map((reason) => h('p.notice.is-bad', flag('bad'), h('span', prose(reason)))),
      warnings.map((warning) => h('p.notice.is-warn', flag('warn'), h('span', prose(warning)))),
      reasons.length === 0 && !known && h('p', h('b', 'The schema is valid, and the subject’s level of compatibility accepts it.'))),
    refuse: ({ reasons, known }) => {
      if (known) return `The subject has this schema already, as version ${known.version}.`;
      return reasons.length > 0 ? 'This schema cannot be registered. Change it, and preview again.' : subject && obstacle(subject, 'write');
    },
    command: (values) => commandOf(nameOf(values) || 'SUBJECT', values),
    run: async (values) => {
      await checkIsNew(values);
      /** @type {{ id: number, version: number }} */
      const stored = await ask('POST', `${pathOf('subjects', nameOf(values))}/versions`, { body: sourceOf(values, base) });
      return { ...stored, subject: nameOf(values) };
    },
    done: (stored) => `Registered version ${stored.version} of ${shown(stored.subject)}, with id ${stored.id}`,
  });
}

/** Throws an error that tells the user what to mend. @param {Values} values @param {Version} [base] @returns {Source} */
function sourceOf({ format = '', schema = '', references = '' }, base) {
  const parsed = linesOf(references).map((line) => {
    // A line is split at its last `=`, since a URL may have one. So a subject with one is known only from `base`.
    const known = base?.references?.[referenceLines(base).indexOf(line)];
    if (known) return known;
    const [, name, subject, version] = /^(.+)=(.+?)(?::(\d+|latest))?$/.exec(line) ?? [];
    if (!name || !subject) throw new Error(`The reference “${line}” is not complete. Write NAME=SUBJECT:VERSION.`);
    return { name, subject, version: version && version !== 'latest' ? Number(version) : LATEST };
  });
  return { schemaType: format, schema, references: parsed };
}

/** @param {string} subject @param {Values} values */
function commandOf(subject, { format = '', schema = '', references = '' }) {
  const flags = { format: format.toLowerCase(), reference: linesOf(references) };
  const line = schema.length < 4 * COMMAND_CHARS_MAX && (format === 'PROTOBUF' ? schema : compact(schema));
  if (!line || line.length > COMMAND_CHARS_MAX || line.includes('\n')) return commandLine('schema create', [subject, FILES[format]?.[0] ?? 'FILE'], flags);
  return `printf '%s\\n' ${quote(line)} | ${commandLine('schema create', [subject, '-'], flags)}`;
}

/** @param {string} text */
function linesOf(text) {
  return text.split('\n').map((line) => line.trim()).filter(Boolean);
}
