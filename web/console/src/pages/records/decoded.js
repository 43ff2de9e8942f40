// Tells which schema a key or a value names, and why it is not decoded.

import { href } from '../../kit/address.js';
import { h } from '../../kit/dom.js';
import { flag } from '../../kit/layout.js';
import { prose } from '../../kit/prose.js';
import { shown } from '../../kit/text.js';
import { formatName, usesOtherRegistry } from '../schemas/registry.js';
import { contentOf, literal } from './fields.js';
import { unquote } from './json.js';
import { TYPES } from './readings.js';

/** @import { Part } from './parts.js' */

/** @type {Record<string, string>} */
const REASONS = {
  unknown_schema: 'unknown schema',
  invalid_record: 'malformed',
  denied: 'not permitted',
  unreachable: 'registry unreachable',
  invalid_schema: 'invalid schema',
};

/** The tag of a part that is not decoded. A number gets none: many begin as if they named a schema. @param {Part} part */
export function reasonTag({ decoded, reading }) {
  return decoded?.reason && !TYPES.has(reading.form) && h('span.record-size.warn', REASONS[decoded.reason] ?? 'not decoded');
}

/** A link to the part's schema, and the reason if it is not decoded. @param {Part} part */
export function schemaNote({ decoded, reading }) {
  if (!decoded) return false;
  const { schema_id: id, schema_guid: guid = '', format, reason, message = '', record_name: recordName } = decoded;
  const name = `${format ? formatName(format).replace(/ Schema$/, '') : 'Names'} schema ${id ?? guid}`;
  if (reason && TYPES.has(reading.form)) return h('small.dim', `It may also name schema ${id ?? guid}: ${REASONS[reason] ?? 'not decoded'}.`);
  const link = href(['schemas', ...(id === undefined ? ['guids', guid] : ['ids', id])]);
  return h('div.record-schema',
    h('small', usesOtherRegistry() ? `${name} of another registry` : format ? h('a.link', { href: link }, name) : name),
    format === 'PROTOBUF' && recordName && h('small', `, message ${shown(recordName)}`),
    decoded.other_record_name && h('p', flag('warn', 'Two readings.'), ` If Java or Go wrote this record, it may be the message ${shown(decoded.other_record_name)}.`),
    decoded.unknown_fields && h('p', flag('warn', 'Not complete.'), ' The record has fields that its schema does not describe. The JSON leaves them out.'),
    reason && h('p', flag('warn', `Not decoded: ${REASONS[reason] ?? reason}.`), ' ', prose(message)));
}

/** Returns the filter that selects a decoded key, if it can be written. It compares each field. @param {Part} key */
export function sameJson({ text, fields, isCut }) {
  // A filter cannot say that an array has no further element.
  if (isCut || fields?.some(({ name, kind, at }) => name.includes('[') || (kind === 'open' && text[at] === '['))) return false;
  const leaves = fields?.filter(({ kind }) => kind !== 'open').map((field) => [field.name, contentOf(text, field)]);
  const filter = (leaves ?? [['key', text.startsWith('"') ? unquote(text) : text]]).map(([name, value = '']) => `${name} = ${literal(value)}`).join(' and ');
  return filter.length < 1024 && shown(filter) === filter && filter;
}
