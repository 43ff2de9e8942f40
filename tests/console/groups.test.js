// The pages Groups and Transactions.

import assert from 'node:assert/strict';

import { href } from '../../web/console/src/kit/address.js';
import { shown } from '../../web/console/src/kit/text.js';
import { Cluster } from './support/cluster.js';
import { WAYS, fill, finish, json, press } from './support/dialogs.js';
import { HOSTILE_NAME, audit, settled, test, unique, until, visit } from './support/harness.js';

const lines = (count) => ({ input: 'record\n'.repeat(count) });

/** Creates a topic of one partition with ten records, and a group that has read none. Returns the topic and its first offset. */
async function lagging(cluster, group) {
  const topic = unique('lagged');
  await cluster.api('POST', 'topics', { name: topic, partitions: 1 });
  await cluster.cli('produce', topic, lines(10));
  const [{ to }] = await json(cluster, 'group', 'seek', '--to', '-10', '--topic', topic, '--', group);
  return [topic, to];
}

const lagOf = async (cluster, group) => (await json(cluster, 'group', 'lag', '--', group))[0].lag;

test('a reset sends the offsets of its preview, so records written meanwhile are not skipped', async ({ cluster, open }) => {
  const group = unique('billing');
  const [topic, first] = await lagging(cluster, group);
  const page = await open(href(['groups', group]));
  assert.equal(await page.getByRole('link', { name: 'Oldest unread record' }).getAttribute('href'), `#/topics/${topic}?partition=0&from=${first}&order=oldest`);

  await press(page, 'Reset offsets…');
  await fill(page, { 'Continue at': 'end' });
  await press(page, 'Preview');
  await page.getByText('10 records will be skipped.').waitFor();
  await audit(page);
  await cluster.cli('produce', topic, lines(3));
  await finish(page, cluster, 'Reset offsets');
  assert.equal(await lagOf(cluster, group), 3);

  // From a partition's row, the form proposes to skip one record.
  await until(async () => await page.getByRole('cell', { name: '3', exact: true }).count());
  await press(page, `Reset ${topic}/0`);
  await press(page, 'Preview');
  await page.getByText('1 record will be skipped.').waitFor();
  await finish(page, cluster, 'Reset offsets');
  assert.equal(await lagOf(cluster, group), 2);
  await page.close();
});

test('a group with members is previewed, and reset only once they have left', async ({ cluster, open, t }) => {
  const group = unique('busy');
  const [topic] = await lagging(cluster, group);
  const consumer = cluster.begin('consume', topic, '--group', group);
  t.after(() => consumer.kill());
  await until(async () => await lagOf(cluster, group) === 0);
  const page = await open(href(['groups', group]));
  assert.match(await page.getByRole('button', { name: 'Delete…' }).getAttribute('title'), /Stop its consumers/);
  await press(page, 'Reset offsets…');
  await press(page, 'Preview');
  await page.getByText('10 records will be read again.').waitFor();
  await page.getByText('The group still has 1 member.').waitFor();
  assert.equal(await page.getByRole('dialog').getByRole('button', { name: 'Reset offsets' }).count(), 0);

  consumer.kill('SIGINT');
  await until(async () => (await json(cluster, 'group', 'describe', group)).members.length === 0);
  await press(page, 'Preview');
  await finish(page, cluster, 'Reset offsets');
  assert.equal(await lagOf(cluster, group), 10);
  await page.close();
});

test('a dead member is removed, and then the offsets of its topic', async ({ cluster, open, t }) => {
  const group = unique('stuck');
  const [topic] = await lagging(cluster, group);
  const consumer = cluster.begin('consume', topic, '--group', group);
  t.after(() => consumer.kill());
  await until(async () => await lagOf(cluster, group) === 0);
  const page = await open(href(['groups', group]));
  await page.getByRole('button', { name: /^Remove / }).click();
  consumer.kill('SIGKILL');
  await finish(page, cluster, 'Remove member');
  assert.deepEqual((await json(cluster, 'group', 'describe', group)).members, []);

  await press(page, 'Forget a topic…');
  await page.getByRole('dialog').getByLabel('Topic').selectOption(topic);
  await page.getByLabel('to confirm').fill(group);
  await finish(page, cluster, 'Delete offsets');
  assert.equal((await cluster.api('GET', `groups?topic=${topic}`)).total, 0);
  await page.close();
});

test('groups with hostile names are reset and deleted, by button and by command', async ({ cluster, open }) => {
  const page = await open('#/groups');
  for (const way of WAYS) {
    const group = `-${way}/../${HOSTILE_NAME}`;
    await lagging(cluster, group);
    await visit(page, href(['groups', group]));
    await press(page, 'Reset offsets…');
    await fill(page, { 'Continue at': 'last', Records: '4' });
    await press(page, 'Preview');
    await finish(page, cluster, 'Reset offsets', way);
    assert.equal(await lagOf(cluster, group), 4, way);

    await press(page, 'Delete…');
    await page.getByLabel('to confirm').fill(shown(group));
    await finish(page, cluster, 'Delete group', way);
    assert((await json(cluster, 'group', 'list')).every((it) => it.group !== group), way);
  }
  await page.close();
});

test('an open transaction is shown with its partitions and aborted, by button and by command', async ({ cluster, open, t }) => {
  const topic = unique('held');
  await cluster.api('POST', 'topics', { name: topic, partitions: 1 });
  const page = await open('#/transactions');
  for (const way of WAYS) {
    const id = `-${way} ${HOSTILE_NAME}`;
    const producer = cluster.piped('produce', topic, `--transactional-id=${id}`);
    t.after(() => producer.kill('SIGKILL'));
    producer.stdin.write('record\n');
    const state = async () => (await json(cluster, 'txn', 'describe', '--', id)).state;
    await until(async () => await state() === 'ongoing');
    await visit(page, href(['transactions'], { open: true, match: way }));
    await page.getByRole('link', { name: shown(id), exact: true }).click();
    await page.getByRole('link', { name: topic }).waitFor();
    await press(page, `Abort ${shown(id)}`);
    await finish(page, cluster, 'Abort transaction', way);
    await until(async () => await state() === 'complete_abort');
  }
});

test('a group that reads slower than is written appears among the causes', { long: true, timeout: 400_000 }, async ({ open, t }) => {
  // The overview names only three groups, and other tests leave some behind.
  const cluster = await Cluster.start();
  t.after(() => cluster.stop());
  const group = unique('slow');
  const [topic] = await lagging(cluster, group);
  const writer = cluster.piped('produce', topic);
  const reader = cluster.piped('consume', topic, '--group', group);
  const line = `${'x'.repeat(1999)}\n`;
  const load = setInterval(() => {
    writer.stdin.write(line.repeat(10));
    reader.stdout.read(4 * line.length);
  }, 200);
  try {
    const page = await open('#/overview', { cluster });
    const cause = page.locator('.cause', { hasText: `Group ${group} has been falling behind` });
    await cause.waitFor({ timeout: 300_000 });
    await cause.getByRole('link', { name: 'Show group' }).click();
    await page.getByText('make them faster, or add partitions').waitFor();
  } finally {
    clearInterval(load);
    writer.kill('SIGKILL');
    reader.kill('SIGKILL');
  }
});

test('the list of 10 000 groups shows one page, and finds any of them', { long: true, timeout: 600_000 }, async ({ open, t }) => {
  const cluster = await Cluster.start();
  t.after(() => cluster.stop());
  const [topic, offset] = await lagging(cluster, 'group-0');
  let made = 1;
  await Promise.all(Array.from({ length: 32 }, async () => {
    while (made < 10_000) await cluster.api('POST', `groups/group-${made++}/reset`, { offsets: [{ topic, partition: 0, offset }] });
  }));
  const page = await open('#/settings', { cluster });
  await settled(page);
  const began = Date.now();
  await visit(page, '#/groups');
  await page.getByText('50 of 10,000').waitFor();
  t.diagnostic(`first rows after ${Date.now() - began} ms`);
  await page.getByLabel('Filter').fill('group-9999');
  await page.getByRole('link', { name: 'group-9999' }).waitFor();
  await until(async () => await page.locator('tbody tr').count() === 1);
});
