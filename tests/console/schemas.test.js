// Records with a schema, and the page Schemas.

import assert from 'node:assert/strict';

import { href } from '../../web/console/src/kit/address.js';
import { shown } from '../../web/console/src/kit/text.js';
import { compact, pretty } from '../../web/console/src/pages/records/json.js';
import { difference, folded } from '../../web/console/src/pages/schemas/difference.js';
import { becomes, choose, copied, downloaded, rows, search, stored, topicWith, write } from './records-support.js';
import { Cluster } from './support/cluster.js';
import { fill, finish, press } from './support/dialogs.js';
import { audit, HOSTILE, HOSTILE_NAME, HOSTILE_SHOWN, settled, test, unique, unit, until, visit } from './support/harness.js';

const FIELDS = [{ name: 'id', type: 'long' }, { name: 'status', type: 'string' }];
/** A double would round it. */
const BIG = '9007199254740993';

function order(...more) {
  return JSON.stringify({ type: 'record', name: 'Order', fields: [...FIELDS, ...more] });
}

function register(cluster, subject, input, format = 'avro', ...flags) {
  return cluster.cli('schema', 'create', '--format', format, ...flags, '--', subject, '-', { input });
}

async function decoded(cluster, topic) {
  return (await cluster.cli('consume', topic, '-e', '--decode')).split('\n').filter(Boolean);
}

function sees(within, text) {
  return within.getByText(text).first().waitFor();
}

unit('JSON is laid out without changing a token', () => {
  const text = `{"n":${BIG},"x":1.10,"enum":["a",{}],"plain":[1,2],"fields":[{"name":"a, b: c","type":["null",{"k":[]}]}]}`;
  assert.equal(pretty(text), `{
  "n": ${BIG},
  "x": 1.10,
  "enum": [
    "a",
    {}
  ],
  "plain": [1, 2],
  "fields": [
    {"name": "a, b: c", "type": ["null", {"k": []}]}
  ]
}`);
  const deep = '['.repeat(20_000) + ']'.repeat(20_000);
  assert.deepEqual([compact(pretty(text)), compact(pretty(deep)), pretty('{"a"'), compact('1} , {"b":2')], [text, deep, '{"a"', null]);
});

unit('a difference has both texts, and marks only what has changed', () => {
  const marked = (lines) => lines.map((line) => (typeof line === 'number' ? line : line.sign + line.text));
  assert.deepEqual(marked(difference(['a,', 'b,', 'c,', 'd'], ['a,', 'x,', 'c,', 'd,', 'e'])), [' a,', '-b,', '+x,', ' c,', ' d,', '+e']);
  assert.deepEqual(marked(folded(difference([...'abcdefg'], [...'abcdefgh']))), [3, ' d', ' e', ' f', ' g', '+h']);
  let seed = 1;
  const random = (below) => (seed = (seed * 48271) % 2147483647) % below;
  for (let round = 0; round < 300; round += 1) {
    const [older, newer] = [0, 1].map(() => Array.from({ length: round === 0 ? 2500 : random(8) }, () => `${random(3)}`));
    const side = (without) => difference(older, newer).filter(({ sign }) => sign !== without).map(({ text }) => text);
    assert.deepEqual([side('+'), side('-')], [older, newer]);
  }
});

test('a record in Avro is shown and found by a field, and one is produced that decodes', async ({ cluster, open }) => {
  const topic = await topicWith(cluster, [], '-p', 1);
  await Promise.all([register(cluster, `${topic}-value`, order()), register(cluster, `${topic}-key`, '"string"')]);
  const input = `{"key":"o-1","value":{"id":${BIG},"status":"paid"}}\n{"key":"o-2","value":{"id":2,"status":${JSON.stringify(HOSTILE)}}}`;
  await cluster.cli('produce', topic, '--input', 'json', '--schema', 'latest', '--key-schema', 'latest', { input });
  await write(cluster, topic, [{ key: null, value: '\0\0\x7f\0\x01abcd' }]);
  await cluster.cli('topic', 'alter', topic, '-c', 'flowstone.schema.value=id');
  const [first] = await stored(cluster, topic);
  const bytes = typeof first.value === 'string' ? Buffer.from(first.value) : Buffer.from(first.value.base64, 'base64');

  const page = await open(`#/topics/${topic}?order=oldest`);
  const [panel, dialog] = [page.getByRole('complementary', { name: 'Record' }), page.getByRole('dialog')];
  await becomes(() => rows(page), [
    ['0', '0', '"o-1"', BIG, 'paid'],
    ['0', '1', '"o-2"', '2', HOSTILE_SHOWN],
    ['0', '2', 'null', 'unknown schema9 B00 00 7f 00 01 61 62 63 64'],
  ]);
  await sees(page, `Values: ${topic}-value, Avro, version 1, validated by id`);
  await search(page, 'value.status = paid');
  await becomes(async () => (await rows(page)).map((cells) => cells[1]), ['0']);
  await press(page, 'Send again…');
  await fill(page, { 'To topic': topic });
  await press(dialog, 'Preview');
  await sees(dialog.getByRole('table', { name: 'Oldest records' }), `{"id":${BIG},"status":"paid"}`);
  await press(dialog, 'Cancel');
  await page.locator('.record-rows [role=row]').click();
  await sees(panel, `"id": ${BIG}`);
  await panel.getByRole('link', { name: 'Same key' }).click();
  await becomes(async () => (await rows(page)).map((cells) => cells.slice(1)), [['0', '"o-1"', BIG, 'paid']]);
  await page.locator('.record-rows [role=row]').click();
  await press(panel, 'Hex');
  await sees(panel, '0000  00 00 00');
  assert.equal(await copied(page, 'Copy or download', 'Copy value as JSON'), `{"id":${BIG},"status":"paid"}`);
  assert.equal(await copied(page, 'Copy or download', 'Copy value as base64'), bytes.toString('base64'));
  assert.deepEqual(await downloaded(page, 'Copy or download', 'Download value'), bytes);

  // With a newer version, encoding the copy again would give other bytes.
  await register(cluster, `${topic}-value`, order({ name: 'note', type: 'string', default: '' }));
  await press(panel, 'Produce again…');
  await sees(dialog, 'keeps its bytes');
  await finish(page, cluster, 'Produce');
  assert.deepEqual((await stored(cluster, topic))[3], first);

  await press(page, 'Produce…');
  const value = dialog.getByLabel('Value', { exact: true });
  const names = async () => Object.keys(JSON.parse(await value.inputValue()));
  await becomes(names, ['id', 'status', 'note']);
  await fill(page, { 'Value’s version': '1' });
  await becomes(names, ['id', 'status']);
  await fill(page, { Value: '{"id": "seven", "status": "new"}' });
  await press(dialog, 'Produce');
  await sees(dialog.locator('#hint-value'), '`id`');
  await audit(page);
  await fill(page, { 'Store the value as': 'text' });
  await press(dialog, 'Produce');
  await sees(dialog.getByRole('alert'), /schema id|names no schema|flowstone\.schema\.value/);
  await fill(page, { 'Store the value as': 'schema', Key: '"o-3"', Value: `{"id": -${BIG}, "status": "new"}` });
  await fill(page, { 'Value’s version': '1' });
  await finish(page, cluster, 'Produce');
  await press(page, 'Produce…');
  await fill(page, { Key: '"[1]"', Value: `{"id": ${BIG}, "status": "it's", "note": "pasted"}` });
  await finish(page, cluster, 'Produce', 'command');
  await cluster.cli('topic', 'trim', topic, 'all', 4, '--yes');
  assert.deepEqual(await decoded(cluster, topic), [`{"id":-${BIG},"status":"new"}`, `{"id":${BIG},"status":"it's","note":"pasted"}`]);

  await visit(page, `#/topics/${topic}?record=0:5`);
  await sees(panel, '"[1]"');
  await panel.locator('.record-value').getByRole('link', { name: 'Avro schema' }).click();
  await page.getByRole('link', { name: `${topic}-value, version 2` }).waitFor();
});

test('a subject is created, checked, compared and deleted', async ({ cluster, open }) => {
  const [subject, user] = [unique(HOSTILE_NAME.replaceAll('=', '')), '..'];
  const page = await open('#/schemas');
  const dialog = page.getByRole('dialog');
  await press(page, 'Create subject…');
  await fill(page, { Subject: subject, Schema: order() });
  await press(dialog, 'Preview');
  await finish(page, cluster, 'Register');
  await page.getByRole('heading', { name: `Schemas / ${shown(subject)}` }).waitFor();

  await page.goBack();
  await press(page, 'Create subject…');
  await fill(page, { Subject: subject, Schema: order({ name: 'note', type: 'int', default: 0 }) });
  await press(dialog, 'Preview');
  await sees(dialog, 'exists already');
  await page.goForward();

  await press(page, 'New version…');
  await press(dialog, 'Preview');
  await sees(dialog, 'already, as version 1');
  await fill(page, { Schema: order({ name: 'total', type: 'int' }) });
  await press(dialog, 'Preview');
  await sees(dialog, 'total is new and has no default; add one');
  await audit(page);
  await fill(page, { Schema: order({ name: 'total', type: 'int', default: 0, doc: HOSTILE }) });
  await press(dialog, 'Preview');
  await finish(page, cluster, 'Register', 'command');
  await register(cluster, user, '{"type":"array","items":"Order"}', 'avro', '--reference', `Order=${subject}:1`);
  await page.reload();
  await page.getByLabel('Compare with').selectOption('1');
  await sees(page.locator('ins'), '<img src=x');
  assert.deepEqual([await page.locator('del').count(), await page.locator('main img').count()], [0, 0]);
  await audit(page);

  await choose(page, 'Change', 'Compatibility…');
  await fill(page, { Level: 'FULL' });
  await finish(page, cluster, 'Set level');
  await page.locator('dd').getByText('FULL', { exact: true }).waitFor();
  await page.getByLabel('Version', { exact: true }).selectOption('1');
  await page.getByRole('link', { name: '.., version 1' }).click();
  await page.getByRole('link', { name: `${shown(subject)}, version 1` }).waitFor();
  await choose(page, 'Change', 'Delete subject…');
  await fill(page, { 'Type .. to confirm': user });
  await finish(page, cluster, 'Delete subject');
  await sees(page, 'This subject is deleted.');
  await visit(page, '#/schemas?match=..');
  await sees(page, 'Nothing matches');
  await press(page, 'Deleted too');
  await page.getByRole('cell', { name: 'Deleted' }).waitFor();
});

test('a user who may only read gets reasons, and a denied one the command that allows it', async ({ cluster, open }) => {
  const [topic, hidden] = [await topicWith(cluster, [], '-p', 1), unique('hidden')];
  await Promise.all([register(cluster, `${topic}-value`, order()), register(cluster, hidden, `{"type":"enum","name":"E","symbols":["SECRET"]}`)]);
  await cluster.cli('produce', topic, '--schema', 'latest', '--subject', hidden, { input: '"SECRET"' });
  const page = await open(`#/topics/${topic}?record=0:0`, { user: await cluster.user(unique('reader'), ['read', '--topic', topic]) });
  await sees(page, 'Not decoded: not permitted.');
  await page.getByRole('link', { name: `${topic}-value` }).click();
  await press(page, 'New version…');
  await fill(page, { Schema: order({ name: 'note', type: 'string', default: '' }) });
  await press(page.getByRole('dialog'), 'Preview');
  await sees(page.getByRole('dialog'), `may not write to subject ${topic}-value`);
  await visit(page, href(['schemas', 'subjects', hidden]));
  await cluster.paste(await page.locator('.command pre').textContent());
  await until(async () => (await page.reload(), await settled(page), page.getByText('SECRET').isVisible()), 'the permission');
});

test('looking creates no registry, and the ids of another registry are not the cluster’s', { long: true }, async ({ cluster: other, open, t }) => {
  const cluster = await Cluster.start('-n', '3', '--secure');
  t.after(() => cluster.stop());
  const topic = await topicWith(cluster, [{ value: 'plain' }], '-p', 1);
  const page = await open('#/schemas', { cluster, user: await cluster.user('ann', ['all', '--topic', topic]) });
  await sees(page, 'No subjects');
  for (const view of ['#/schemas/ids/1', '#/schemas/subjects/a', `#/topics/${topic}`]) await visit(page, view);
  await press(page, 'Produce…');
  await finish(page, cluster, 'Produce');
  assert.equal((await cluster.api('GET', 'topics?internal=true&match=__schemas')).total, 0);
  await page.close();

  await register(other, `${topic}-value`, order());
  await register(cluster, `${topic}-value`, '"string"');
  await cluster.kill(1);
  await cluster.restart(1, {
    FLOWSTONE_HTTP__REGISTRY: other.url(),
    FLOWSTONE_HTTP__REGISTRY_USER: 'admin',
    FLOWSTONE_HTTP__REGISTRY_PASSWORD_FILE: other.ready.security.password_file,
  });
  const second = await open(`#/topics/${topic}`, { cluster });
  await sees(second, `${topic}-value in another registry, Avro`);
  await press(second, 'Produce…');
  await fill(second, { Value: '{"id": 1, "status": "far"}' });
  await finish(second, cluster, 'Produce');
  await second.getByRole('gridcell', { name: 'far' }).click();
  await sees(second, /^Avro schema \d+ of another registry$/);
  assert.equal(await second.locator('main a[href^="#/schemas"]').count(), 0);
  await visit(second, '#/schemas/ids/1');
  await sees(second, 'Ids belong to another registry');
  await visit(second, '#/schemas');
  await sees(second, 'This page shows the cluster’s own');
});
