// The parts of the kit that need no browser.

import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';

import { href, parseAddress } from '../../web/console/src/kit/address.js';
import { route } from '../../web/console/src/kit/api.js';
import { setCluster } from '../../web/console/src/kit/cluster.js';
import * as format from '../../web/console/src/kit/format.js';
import { parseExact, stringifyExact } from '../../web/console/src/kit/json.js';
import { paths, runs, scaleTop, valueAt } from '../../web/console/src/kit/plot.js';
import { prefer } from '../../web/console/src/kit/preferences.js';
import { reachOf } from '../../web/console/src/kit/reach.js';
import { aclCommand, refusal, setSession } from '../../web/console/src/kit/session.js';
import { commandLine, quote } from '../../web/console/src/kit/shell.js';
import { arranged } from '../../web/console/src/kit/table.js';
import { INVISIBLE, shown } from '../../web/console/src/kit/text.js';
import { HOSTILE, HOSTILE_SHOWN, unit } from './support/harness.js';

const PIECES = [...'a-_=~!*?[]{}()<>|&;$`\\\'" #%/.+:,@\n\r\t\u001b\u007f\u0085\u202e\u2066\u200bé😀', '..', '%2', '$(id)', '\\x41'];

/** Returns the same strings of awkward characters at every run. */
function awkwardTexts(amount) {
  let seed = 7;
  const below = (limit) => (seed = seed * 16807 % 2147483647) % limit;
  return Array.from({ length: amount }, () => Array.from({ length: 1 + below(6) }, () => PIECES[below(PIECES.length)]).join(''));
}

function check(write, rows) {
  assert.deepEqual(rows.map(([input]) => write(input)), rows.map(([, expected]) => expected));
}

unit('bash reads every quoted word as it was', () => {
  const words = [HOSTILE, '', ...awkwardTexts(2000)];
  const line = words.map(quote).join(' ');
  assert.equal(line.search(INVISIBLE), -1);
  assert.deepEqual(execFileSync('bash', { input: `printf '%s\\0' ${line}`, encoding: 'utf8' }).split('\0').slice(0, -1), words);
});

unit('names and values that begin with a dash are not taken for flags', () => {
  assert.equal(commandLine('group reset', ['g'], { to: 5, topic: ['a', 'b'], yes: true, dry: false }), 'flowstone group reset g --to 5 --topic a --topic b --yes');
  assert.equal(commandLine('group reset', ['--all'], { to: -5 }), 'flowstone group reset --to=-5 -- --all');
});

unit('control and direction characters are shown as escapes', () => {
  check(shown, [[HOSTILE, HOSTILE_SHOWN], ['a\r\n\tb', 'a\\r\\n\\tb'], ['\ud800\u{e0041}', '\\ud800\\u{e0041}'], ['né 日本 👩‍🚀', 'né 日本 👩‍🚀']]);
  assert.equal(shown('a\r\n\tb', { lines: true }), 'a\\r\n\tb');
});

unit('any name and query survive the address', () => {
  for (const text of awkwardTexts(2000)) {
    const { path, query } = parseAddress(new URL(href(['groups', text], { filter: text }), 'http://localhost/').hash);
    assert.deepEqual([path, query.get('filter')], [['groups', text], text]);
    assert.doesNotThrow(() => parseAddress(text));
  }
});

unit('any name reaches the API in the path or as the parameter name', () => {
  check((group) => route('/groups/{group}', { path: { group } }), [['a.b', 'groups/a.b'], ['..', 'groups/-?name=..'], ['-', 'groups/-?name=-']]);
  for (const group of awkwardTexts(2000)) {
    const url = new URL(route('/groups/{group}/reset', { path: { group } }), 'http://localhost/');
    const [, segment] = /^\/groups\/([^/]+)\/reset$/.exec(url.pathname);
    assert.equal(segment === '-' ? url.searchParams.get('name') : decodeURIComponent(segment), group);
  }
  assert.equal(route('/history', { query: { group: ['a', 'b'], match: '', limit: 0, span: undefined } }), 'history?group=a&group=b&limit=0');
});

unit('64-bit integers are read and written exactly', () => {
  const text = '{"a":9223372036854775807,"b":[-9007199254740993,9007199254740991,1.5,null],"c":"9223372036854775807"}';
  assert.deepEqual(parseExact(text), { a: 2n ** 63n - 1n, b: [-(2n ** 53n) - 1n, 2 ** 53 - 1, 1.5, null], c: '9223372036854775807' });
  assert.equal(stringifyExact({ ...parseExact(text), absent: undefined }), text);
});

unit('numbers are rounded into the right unit', () => {
  check(format.count, [[1204311, '1,204,311'], [2n ** 63n - 1n, '9,223,372,036,854,775,807'], [null, '–'], [NaN, '–']]);
  check(format.compact, [[0, '0'], [0.034, '0.034'], [999.4, '999'], [999.6, '1 k'], [212_400, '212 k'], [1_250_000, '1.3 M']]);
  check(format.bytes, [[0.4, '0 B'], [999_600, '1 MB'], [412e9, '412 GB'], [undefined, '–']]);
  check(format.duration, [[0, '0 s'], [6.21, '6.2 ms'], [999.7, '1 s'], [59_600, '1 min'], [250_000, '4 min 10 s'], [604_800_000, '7 d'], [-1500, '-1.5 s']]);
});

unit('times name their zone, and an impossible timestamp stays a number', (t) => {
  const moment = Date.UTC(2026, 11, 28, 23, 29, 56, 854);
  check(format.time, [[moment, '2026-12-28 23:29:56.854 UTC'], [2n ** 63n - 1n, '9223372036854775807 ms'], [null, '–']]);
  t.mock.method(Date.prototype, 'getTimezoneOffset', () => -330);
  t.after(() => prefer('zone', ''));
  prefer('zone', 'local');
  assert.equal(format.time(moment), '2026-12-29 04:59:56.854 UTC+05:30');
});

unit('null and missing points are gaps in a chart', () => {
  const points = [[0, 1], [10, 2], [20, null], [30, 0], [40, 4], [80, 4]];
  assert.deepEqual(runs(points, 0, 100), [[[0, 1], [10, 2]], [[30, 0], [40, 4]], [[80, 4]]]);
  check((time) => valueAt(points, time), [[12, 2], [19, null], [31, 0], [60, null]]);
  assert.equal(paths(runs(points, 35, 100), { from: 0, to: 100, top: 8, height: 10 }).line, 'M40.00 5.0h0M80.00 5.0h0');
});

unit('a scale ends at a round number above the largest value', () => {
  check(scaleTop, [[0, 10], [0.7, 0.8], [184, 200], [200, 200], [431e6, 600e6], [801, 1000]]);
  check((largest) => scaleTop(largest, 'time'), [[84, 100], [250_000, 360_000], [5 * 86_400_000, 6 * 86_400_000]]);
});

unit('rows with an unknown value come last in both orders', () => {
  const rows = [['b10', 5], ['B9', null], ['a', 2n ** 60n], ['b2', 0]];
  const spec = { key: ([name]) => name, columns: [{ sort: 'name', by: ([name]) => name }, false, { sort: 'lag', by: ([, lag]) => lag }] };
  check(([match, sort]) => arranged(rows, spec, match, sort).map(spec.key).join(), [
    [['', 'lag'], 'b2,b10,a,B9'], [['', '-lag'], 'a,b10,b2,B9'], [['b', 'name'], 'b2,B9,b10'], [['', 'unknown'], 'b10,B9,a,b2'],
  ]);
});

unit('a refusal names user and resource, and its command grants to that user', () => {
  setSession({ principal: 'User:ann' });
  assert.equal(refusal(['read'], { operation: 'read', topic: 'a' }), undefined);
  assert.equal(refusal(['read'], { operation: 'write', topic: 'a' }), 'User:ann may not write to topic a');
  assert.equal(aclCommand({ operation: 'describe' }), 'flowstone acl allow ann describe --cluster');
  assert.equal(aclCommand({ operation: 'read', group: 'b*' }), undefined);
  assert.equal(aclCommand({ operation: 'read', group: 'b' }, '*'), undefined);
  setSession({ principal: 'User:Role:admin' });
  assert.equal(aclCommand({ operation: 'read', group: 'a b' }), "flowstone acl allow User:Role:admin read --group 'a b'");
});

unit('advice of a wide permission says what it allows', () => {
  assert.match(reachOf({ operation: 'alter' }), /any ACL/);
  assert.match(reachOf({ operation: 'delete', topic: 'a' }), /whole topic/);
  assert.equal(reachOf({ operation: 'describe', topic: 'a' }), undefined);
  assert.equal(reachOf({ operation: 'describe', group: 'a' }), undefined);
});

unit('a command names its cluster in one word before the names, whatever the name holds', () => {
  for (const name of [HOSTILE, '--yes', '$(id) !!', 'a@b']) {
    setCluster({ cluster: '3f2a9c1e-77', cluster_name: name });
    const line = commandLine('group delete', ['--all']).replace('flowstone', String.raw`printf '%s\n'`);
    const named = name.startsWith('-') ? [`--expect-cluster=${name}@3f2a9c1e`] : ['--expect-cluster', `${name}@3f2a9c1e`];
    assert.deepEqual(execFileSync('bash', ['-c', line]).toString().trimEnd().split('\n'), ['group', 'delete', ...named, '--', '--all']);
  }
  setCluster({ cluster: '3f2a9c1e-77' });
  assert.equal(commandLine('topic list', []), 'flowstone topic list --expect-cluster 3f2a9c1e');
  setCluster({});
});
