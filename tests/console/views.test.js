// Pages do not mislead: about records of other programs, records that are left out, the cluster, and an outage.

import assert from 'node:assert/strict';

import { becomes, choose, copied, rows, search, topicWith } from './records-support.js';
import { Cluster } from './support/cluster.js';
import { fill, finish, press } from './support/dialogs.js';
import { audit, HOSTILE_NAME, test, unique, until, visit } from './support/harness.js';

const TRACE = 'java.lang.IllegalStateException: nö\n\tat a.B.c(B.java:1)\n\tat a.D.e(D.java:2)';

function long(number) {
  const bytes = Buffer.alloc(8);
  bytes.writeBigInt64BE(BigInt(number));
  return { base64: bytes.toString('base64') };
}

const lastCells = async (page) => (await rows(page)).map((cells) => cells.at(-1));

test('a dead letter shows its numbers and the lines of its trace, and a chosen reading is kept', async ({ cluster, open }) => {
  const headers = { 'kafka_dlt-original-offset': long(66847), 'kafka_dlt-exception-stacktrace': TRACE };
  const value = JSON.stringify({ trace: TRACE }).replace('ö', '\\u00f6');
  const records = [{ key: long('7331451071417548801'), value, headers }, { key: long(2), value }, { key: '2', value }, { key: long(3), value }];
  const topic = await topicWith(cluster, records, '-c', 'flowstone.key.index=true', '-c', 'retention.ms=-1');
  const page = await open(`#/topics/${topic}?record=0:0`);
  const panel = page.getByRole('complementary');
  await panel.getByText('66847').waitFor();
  for (const lines of await panel.locator('.lines').all()) assert((await lines.innerText()).includes(TRACE));
  assert.equal(await panel.locator('.lines').count(), 2);
  await audit(page);
  const keys = async () => (await rows(page)).map((cells) => cells[2]);
  await panel.getByRole('link', { name: 'Same key' }).click();
  await becomes(keys, ['long7331451071417548801']);
  await search(page, 'key = 3');
  await becomes(keys, ['long3']);
  await page.getByText('From the key index').waitFor();
  await search(page, 'key = 2');
  await becomes(keys, ['2', 'long2']);

  await press(page, 'Read as');
  await page.getByLabel('Read keys as').selectOption('hex');
  await page.keyboard.press('Escape');
  await visit(page, `#/topics/${topic}`);
  await page.reload();
  await becomes(async () => (await keys())[0], '8 B00 00 00 00 00 00 00 03');
});

test('late records are listed between two times, or offered', async ({ cluster, open }) => {
  const at = (hours) => Date.UTC(2020, 0, 1, hours);
  const topic = await topicWith(cluster, [1, 9, 2].map((hours) => ({ value: `h${hours}`, timestamp: at(hours) })), '-c', 'retention.ms=-1');
  const view = `#/topics/${topic}?from=@${at(0)}&until=@${at(5)}&order=oldest`;
  const page = await open(view);
  await becomes(() => lastCells(page), ['h1', 'h2']);
  assert.equal((await cluster.paste(await copied(page, 'Export', 'Copy flowstone command'))).trim().split('\n').length, 2);
  await press(page, 'Send again…');
  await fill(page, { 'To topic': await topicWith(cluster, []) });
  await press(page, 'Preview');
  await page.getByText('2 records will be sent').waitFor();
  await press(page, 'Cancel');

  await cluster.cli('produce', topic, { input: 'x\n'.repeat(100_000) });
  await visit(page, view);
  await page.getByText('Records that arrived late may be missing.').waitFor();
  await becomes(() => lastCells(page), ['h1']);
  await page.getByRole('link', { name: 'Search them too' }).click();
  await becomes(() => lastCells(page), ['h1', 'h2']);
});

test('an open transaction is named, and its records are marked', async ({ cluster, open }) => {
  const [topic, id] = [await topicWith(cluster, []), unique('writer')];
  const writer = cluster.piped('produce', topic, '--transactional-id', id);
  writer.stdin.write('held\n');
  await until(async () => (await cluster.api('GET', `topics/${topic}/records?isolation=read_uncommitted`)).records.length > 0);
  const page = await open(`#/topics/${topic}`);
  await page.getByText('An open transaction holds back up to 1 record.').waitFor();
  await page.getByRole('link', { name: 'Show them' }).click();
  await page.getByRole('row').getByText('undecided').waitFor();
  await cluster.api('POST', `transactions/${id}/abort`, {});
  writer.kill('SIGKILL');
  await until(() => press(page, 'Reload').then(() => page.getByRole('row').getByText('aborted').waitFor({ timeout: 1000 })).then(() => true));
  await page.getByRole('row').getByText('held').click();
  await page.getByText('Readers of committed records never get it.').waitFor();
});

test('a topic of another partitioner says so, and producing again keeps the partition', async ({ cluster, open }) => {
  // The partitions that librdkafka's CRC-32 chooses of four.
  const records = [...'abcdefghijkl'].map((key, at) => ({ key, value: 'v', partition: [3, 1, 3, 0, 2, 0, 2, 3, 1, 3, 1, 2][at] }));
  const topic = await topicWith(cluster, records, '-p', 4);
  const page = await open(`#/topics/${topic}/settings?match=key.index`);
  const dialog = page.getByRole('dialog');
  await press(page, 'Change flowstone.key.index');
  await dialog.getByText(`flowstone topic alter ${topic} --config flowstone.key.partitioner=crc32`).waitFor();
  await audit(page);

  await visit(page, `#/topics/${topic}?record=3:0`);
  await press(page, 'Produce again…');
  await dialog.getByText('The record stays in partition 3').waitFor();
  await fill(page, { Partition: '2' });
  await dialog.getByText('This moves the key to another partition.').waitFor();
  await fill(page, { Partition: '', Key: 'b' });
  await dialog.getByText('This key’s earlier records may be in another partition.').waitFor();
  await fill(page, { Key: 'a' });
  await finish(page, cluster, 'Produce');
  await page.getByText(`Stored in ${topic}, partition 3`).waitFor();

  await press(page, 'Use crc32…');
  await finish(page, cluster, 'Set partitioner');
  await page.getByRole('button', { name: 'Use crc32…' }).waitFor({ state: 'detached' });
  await page.getByText('keys follow crc32').waitFor();
});

test('pages and commands name the cluster, and an outage is said first', async ({ cluster: other, open, t }) => {
  const login = await open('#/topics', { user: null });
  await login.getByRole('heading', { name: 'Log in' }).waitFor();
  assert.deepEqual([await login.title(), await login.locator('.cluster b').textContent()], ['Log in · dev · Flowstone', 'dev']);

  const cluster = await Cluster.start('-n', '3');
  t.after(() => cluster.stop());
  await cluster.cli('cluster', 'config', 'set', `cluster.name=${HOSTILE_NAME}`);
  const topic = await topicWith(cluster, [{ value: 'v' }]);
  await other.cli('topic', 'create', topic);
  await cluster.cli('group', 'seek', 'billing', '--topic', topic, '--to', 'start');
  const page = await open(`#/topics/${topic}`, { cluster });
  await choose(page, 'Change', 'Delete…');
  const shown = HOSTILE_NAME.replace('\u202e', '\\u202e');
  assert.deepEqual(await page.locator('.cluster b').allTextContents(), [shown, shown]);
  assert.equal(await page.title(), `${topic} · ${shown} · Flowstone`);
  await assert.rejects(other.paste(`${await page.locator('dialog .command pre').textContent()} --yes`), /nothing was done/);
  await other.cli('topic', 'describe', topic);

  await Promise.all([cluster.kill(2), cluster.kill(3)]);
  await visit(page, '#/overview');
  await page.locator('.cause:first-child', { hasText: 'Records cannot be written or read.' }).waitFor();
  await page.locator('.chart', { hasText: 'Largest lag' }).locator('.big', { hasText: '–' }).waitFor();
  assert.equal(await page.getByText('Incomplete.').count(), 1);
  await audit(page);
  await visit(page, '#/groups');
  assert.doesNotMatch(await page.locator('main').innerText(), /0 groups|No groups/);
});

test('a topic of 1 024 partitions opens, with every tab', { long: true }, async ({ open, t }) => {
  const cluster = await Cluster.start();
  t.after(() => cluster.stop());
  const topic = await topicWith(cluster, [0, 1023].map((partition) => ({ partition, value: `in ${partition}` })), '-p', 1024);
  const page = await open(`#/topics/${topic}?follow=true`, { cluster });
  await becomes(async () => (await lastCells(page)).sort(), ['in 0', 'in 1023']);
  await page.locator('.bins').waitFor();
  await cluster.cli('produce', topic, '-p', 1010, { input: 'new\n' });
  await becomes(async () => (await lastCells(page))[0], 'new');
  for (const tab of ['partitions', 'groups', 'clients', 'settings', 'permissions']) {
    await visit(page, `#/topics/${topic}/${tab}`);
    assert.equal(await page.getByRole('alert').count(), 0, tab);
  }
});
