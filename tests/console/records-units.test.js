// The pure parts of the record browser: tokenizer, fields, highlights, events, bins, listing and drafts.

import assert from 'node:assert/strict';

import { binAt, binsOf, countsOf, edgeOf } from '../../web/console/src/pages/records/bins.js';
import { hexDump } from '../../web/console/src/pages/records/bytes.js';
import { columnsOf } from '../../web/console/src/pages/records/columns.js';
import { draftOf, recordOf } from '../../web/console/src/pages/records/draft.js';
import { EventParser } from '../../web/console/src/pages/records/events.js';
import { contentOf, fieldsOf, normalized } from '../../web/console/src/pages/records/fields.js';
import { indent, tokenize } from '../../web/console/src/pages/records/json.js';
import { Listing, ROWS_MAX } from '../../web/console/src/pages/records/listing.js';
import { spansInWhole, termsOf } from '../../web/console/src/pages/records/matches.js';
import { encoded, readingOf } from '../../web/console/src/pages/records/readings.js';
import { unit } from './support/harness.js';

const SAMPLE = String.raw`{"id":7331451071417548801,"2":[1.50,-0,1E+400,true,null],"1":{},"id":"a\"\u00fc\n😀","a b":{"c":[[]]}}`;

const indented = (text, isCut) => indent(tokenize(text, isCut)).map((piece) => piece.text).join('');

/** Returns a function that gives whole numbers below its argument, the same ones for the same seed. */
function numbers(seed) {
  return (limit) => (seed = (seed * 48_271) % 2_147_483_647) % limit;
}

/** Yields `text` with one to three characters inserted, replaced or removed. */
function* mutations(text, alphabet, seed, rounds) {
  const below = numbers(seed);
  for (let round = 0; round < rounds; round += 1) {
    let mutated = text;
    for (let edits = 1 + below(3); edits > 0; edits -= 1) {
      const at = below(mutated.length + 1);
      mutated = mutated.slice(0, at) + (alphabet[below(alphabet.length + 4)] ?? '') + mutated.slice(at + below(2));
    }
    yield mutated;
  }
}

unit('indenting keeps digits, order and duplicate names', () => {
  const lines = ['{', '  "b": 7331451071417548801,', '  "2": [', '    1.50,', '    {}', '  ],', '  "1": [],', '  "b": "\\u00fc"', '}'];
  assert.equal(indented(' {"b":7331451071417548801, "2":[1.50,{ }],\n"1":[],"b":"\\u00fc"}'), lines.join('\n'));
});

unit('the tokenizer accepts exactly the mutated texts that JSON.parse accepts', () => {
  const verdicts = { accepted: 0, refused: 0 };
  for (const text of mutations(SAMPLE, '{}[]":,\\ \n\t01.eE+-utn\u0000', 1, 20_000)) {
    let expected;
    try {
      expected = JSON.parse(text);
    } catch {
      assert.equal(tokenize(text), null, text);
      verdicts.refused += 1;
      continue;
    }
    assert.deepEqual(JSON.parse(indented(text)), expected, text);
    assert(fieldsOf('value', text, false).every((field) => JSON.parse(text.slice(field.at, field.end)) !== undefined), text);
    verdicts.accepted += 1;
  }
  assert(verdicts.accepted > 1000 && verdicts.refused > 1000, JSON.stringify(verdicts));
});

unit('each beginning of JSON is shown completely if it is known to be cut, and is refused otherwise', () => {
  for (let length = 1; length < SAMPLE.length; length += 1) {
    const text = SAMPLE.slice(0, length);
    assert.equal(tokenize(text, true).map((token) => token.text).join(''), text);
    assert.equal(tokenize(text), null, text);
  }
  for (const text of ['{"a" 1', '[1 2', '[nope', '{]', '["\\x']) assert.equal(tokenize(text, true), null, text);
});

unit('nesting of 30 000 levels neither overflows the stack nor multiplies the text', () => {
  const deep = '['.repeat(30_000) + ']'.repeat(30_000);
  assert(indented(deep).length < deep.length * 60);
  assert.equal(fieldsOf('value', deep, false).length, 32);
});

unit('fields have the names of the filter and their exact content', () => {
  const found = fieldsOf('value', SAMPLE, false).map((field) => `${field.name} ${contentOf(SAMPLE, field)}`);
  assert.deepEqual(found, [
    'value.id 7331451071417548801', 'value[2] [1.50,-0,1E+400,true,null]', 'value[2][0] 1.50', 'value[2][1] -0',
    'value[2][2] 1E+400', 'value[2][3] true', 'value[2][4] null', 'value[1] {}', 'value.id a"ü\n😀',
    'value."a b" {"c":[[]]}', 'value."a b".c [[]]', 'value."a b".c[0] []',
  ]);
  assert.equal(normalized("Value['a b'].c.0"), 'value."a b".c[0]');
  assert.equal(normalized("headers.'x.y'"), 'header.x.y');
});

unit('highlights are the words and texts that the filter asks for', () => {
  const text = '{"status":"failed","note":"Not FAILED, it\'s ok","items":[{"sku":"a7"},{"sku":"a77"}],"total":100}';
  const marked = (filter) => spansInWhole(termsOf(filter), 'value', text, fieldsOf('value', text, false))
    .map(([from, to]) => text.slice(from, to));
  const rows = [
    ['failed', ['failed', 'FAILED']],
    ['value.status=failed and value.total > 100', ['failed']],
    ['value.items[*].sku = a7', ['a7']],
    ["value.note contains 'IT''s' or value.total = 100", ["it's", '100']],
    ['not (failed or (a7)) ok', ['ok']],
    ['value.status != failed key = failed', []],
    ["value.note ~ '^N.t'", ['Not']],
    ["value.note ~ '(.*)*x'", []],
    [`value${'."a"'.repeat(60)}`, []],
  ];
  for (const [filter, expected] of rows) assert.deepEqual(marked(filter), expected, filter);
  for (const filter of mutations(rows.map(([filter]) => filter).join(' '), '()[]\'".*~=\\ ', 2, 2000)) {
    assert(marked(filter).every(Boolean), filter);
  }
});

unit('events are the same wherever the stream is split', () => {
  const stream = ': hello\n\nevent: records\nid: c1\ndata: {"a":\ndata:1}\n\r\ndata: x: y\r\n\r\nevent: end\ndata: cut';
  const expected = [{ name: 'records', id: 'c1', data: '{"a":\n1}' }, { name: 'message', id: null, data: 'x: y' }];
  const below = numbers(3);
  const parse = (text, step) => {
    const [parser, events] = [new EventParser(), []];
    for (let at = 0; at < text.length;) events.push(...parser.push(text.slice(at, (at += step()))));
    return events;
  };
  assert.deepEqual(parse(stream, () => 1), expected);
  for (const text of mutations(stream, '\n\r: ', 4, 2000)) assert.deepEqual(parse(text, () => below(9)), parse(text, () => 999));
});

unit('bins cover any span with round edges', () => {
  const start = Date.UTC(2026, 0, 1, 13, 32, 7);
  assert.deepEqual(binsOf(start, start + 3_600_000, 80), { first: start - 7000, step: 60_000, length: 61 });
  const below = numbers(5);
  for (let round = 0; round < 2000; round += 1) {
    const [from, most] = [below(2e9) * 1000, 2 + below(80)];
    const until = from + 1 + below(2e9) * 10 ** (below(12) - 8);
    const bins = binsOf(from, until, most);
    assert(bins.length <= most && bins.first <= from && edgeOf(bins, bins.length) >= until, `${from} ${until} ${most}`);
    assert.deepEqual([binAt(bins, -1), binAt(bins, edgeOf(bins, 1)), binAt(bins, 2 ** 63)], [0, 1, bins.length - 1]);
  }
  const widest = binsOf(-1, 2 ** 63, 80);
  assert.match(new Date(edgeOf(widest, widest.length)).toISOString(), /^\d{4}-/);
  assert.deepEqual(countsOf([5, 5, 9, 8]), [0, 4, 0]);
});

unit('a listing keeps 5 000 rows, and does not continue across those that it has dropped', () => {
  const progress = { searched: 0, total: 0, not_decoded: 0, skipped: 0, time: null, start: 'first' };
  const begin = () => {
    const listing = new Listing({ order: 'newest' });
    listing.request('page');
    listing.take('page', { name: 'progress', id: 'first', data: JSON.stringify(progress) });
    return listing;
  };
  const add = (listing, direction, offsets) => {
    listing.take(direction, { name: 'records', id: `at ${offsets.at(-1)}`, data: JSON.stringify({ records: offsets.map((offset) => ({ offset })) }) });
  };
  const state = ({ rows, hasMore, canFollow }) => [rows.length, rows[0].offset, rows.at(-1).offset, hasMore, canFollow];
  const [following, paging] = [begin(), begin()];
  add(following, 'page', [9, 8]);
  assert.deepEqual([following.request('page').cursor, following.request('follow').cursor], ['at 8', 'first']);
  add(following, 'follow', Array.from({ length: ROWS_MAX - 1 }, (_, at) => 10 + at));
  assert.deepEqual(state(following), [ROWS_MAX, ROWS_MAX + 8, 9, false, true]);
  add(paging, 'page', Array.from({ length: ROWS_MAX + 1 }, (_, at) => ROWS_MAX - at));
  assert.deepEqual(state(paging), [ROWS_MAX, ROWS_MAX - 1, 0, true, false]);
});

unit('columns are the common fields, after those of the filter', () => {
  const rows = (...values) => values.map((value) => ({ key: null, value, headers: [] }));
  const names = (...given) => columnsOf(...given).columns.map((column) => column.name);
  const orders = rows('{"a":1,"b":{"c":2}}', '{"a":1,"b":{},"rare":3}', 'damaged', null);
  assert.deepEqual(names(orders, '', []), ['value.a', 'value.b']);
  assert.deepEqual(names(orders, '', ['value.b.c', 'value.unknown']), ['value.b.c', 'value.a', 'value.b']);
  assert.deepEqual(names(orders, 'key,value."x,y",header.h', []), ['key', 'value."x,y"', 'header.h']);
  assert.deepEqual(names(rows('one', 'two', '{"a":1}'), '', []), ['value']);
});

unit('a draft keeps the bytes of what was not edited', () => {
  const original = { key: { base64: '/wA=' }, value: 'a\r\nb', headers: [{ key: 'a=b', value: null }, { key: 'n', value: '1\n2' }] };
  const draft = draftOf(original);
  assert.deepEqual(recordOf(draft, draft, original), original);
  assert.deepEqual(recordOf({ key: '', form: 'hex', value: '00 Ff', headers: `${draft.headers}\nx=y=z` }, draft, original), {
    key: null,
    value: { base64: 'AP8=' },
    headers: [...original.headers, { key: 'x', value: 'y=z' }],
  });
  assert.throws(() => recordOf({ form: 'hex', value: 'f' }, draft), /not hex/);
  assert.equal(hexDump(Uint8Array.of(104, 105, 0, 255, 1, 2, 3, 4, 60)), `0000  68 69 00 ff 01 02 03 04  hi......\n0008  3c${' '.repeat(23)}<`);
});

unit('an edit of a draft changes only the bytes that were edited', () => {
  const withLetter = (letter, { key, value, name, header }) => ({
    key: `${letter}${key}`, value: `${letter}${value}`, headers: [{ key: `${letter}${name}`, value: header }],
  });
  for (const parts of [
    { key: '\n\\n\u202e', value: '\r\n2\r\n', name: '=\t ', header: ' 1\n2\\n ' },
    { key: 'C:\\new', value: '\n\\n', name: '\\n', header: ' C:\\new ' },
    { key: '', value: '', name: '', header: '17 (long)' },
    { key: '', value: '', name: '', header: { base64: Buffer.alloc(99, 255).toString('base64') } },
  ]) {
    const original = withLetter('Q', parts);
    const draft = draftOf(original);
    const edited = Object.fromEntries(['key', 'value', 'headers'].map((name) => [name, draft[name].replace('Q', 'Z')]));
    assert.deepEqual(recordOf({ ...draft, ...edited }, draft, original), withLetter('Z', parts));
  }
  const draft = draftOf({ key: '\n', value: '1\r\n2\n', headers: [] });
  assert.equal(draft.form, 'hex', 'a text area cannot hold two kinds of line ends');
  assert.throws(() => recordOf({ ...draft, key: 'C:\\x' }, draft), /not an escape/);
});

unit('binary numbers are read exactly, and written back to the same bytes', () => {
  const content = (form, text) => ({ base64: Buffer.from(encoded(form, text)).toString('base64') });
  for (const [form, text, isGuessed] of [
    ['long', '-9223372036854775808', true], ['long', '7331451071417548801', true], ['int', '-1', true], ['short', '7', true],
    ['uuid', '123e4567-e89b-12d3-a456-426614174000', true], ['double', '-2.5e-7'], ['float', '0.1'],
  ]) assert.deepEqual(readingOf(content(form, text), isGuessed ? '' : form), { form, text });
  assert.deepEqual(content('long', '70131'), { base64: 'AAAAAAABEfM=' });
  assert.deepEqual(readingOf('\0\0\0\u0007'), { form: 'int', text: '7' });
  assert.deepEqual([readingOf('12').form, readingOf('12', 'short').text, readingOf('123', 'short').form], ['text', '12594', 'text']);
  assert.equal(readingOf('\0\0', '', true).form, 'text', 'a beginning is no number');
  for (const [form, text] of [['short', '32768'], ['long', '9223372036854775808'], ['int', '1.5'], ['float', '1e39'], ['uuid', 'x'], ['int', '']]) {
    assert.throws(() => encoded(form, text), /cannot be stored/, `${form} ${text}`);
  }
  const original = { key: '\0\0\0\u0007', value: null, headers: [{ key: 'n', value: '\0\u0001' }] };
  const draft = draftOf(original);
  assert.deepEqual([draft.key, draft.type, draft.headers], ['7', 'int', 'n=1 (short)']);
  assert.deepEqual(recordOf({ ...draft, key: '8', headers: 'n=2 (short)' }, draft, original),
    { key: content('int', '8'), value: null, headers: [{ key: 'n', value: content('short', '2') }] });
});

unit('an edited record of Protobuf keeps its message, unless another is named', () => {
  const decoded = { format: 'PROTOBUF', record_name: 'p.Deleted', text: '{"id":1}' };
  const original = /** @type {any} */ ({ key: null, value: 'x', headers: [], value_decoded: decoded });
  const encoding = { isProtobuf: true, subject: 's', laidOut: (/** @type {string} */ json) => json };
  const draft = draftOf(original, undefined, /** @type {any} */ ({ value: encoding }));
  /** @param {string} named */
  const messageOf = (named) => /** @type {any} */ (recordOf({ form: 'schema', value: '{"id":2}', value_message: named }, draft, original).value).message;
  assert.deepEqual(['', 'Created'].map(messageOf), ['p.Deleted', 'Created']);
});
