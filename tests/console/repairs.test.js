// Skipping a record, sending records again, and the preview of a shorter retention.

import assert from 'node:assert/strict';

import { href } from '../../web/console/src/kit/address.js';
import { fill, finish, press } from './support/dialogs.js';
import { audit, test, unique } from './support/harness.js';

test('a skip shows the record behind a marker, and another group copies the offset', async ({ cluster, open }) => {
  const [topic, group, other] = [unique('ledger'), unique('billing'), unique('heir')];
  await cluster.api('POST', 'topics', { name: topic, partitions: 1 });
  for (const value of ['first', '<b>poison', 'third']) await cluster.cli('produce', topic, '--transactional-id', topic, { input: `${value}\n` });
  for (const name of [group, other]) await cluster.cli('group', 'seek', name, '--topic', topic, '--to', '1');
  let page = await open(href(['groups', group]));
  await press(page, `Reset ${topic}/0`);
  await press(page, 'Preview');
  await page.getByRole('table', { name: 'Skipped records' }).getByText('<b>poison').waitFor();
  await audit(page);
  await finish(page, cluster, 'Reset offsets');
  await page.close();

  page = await open(href(['groups', other]));
  await press(page, 'Reset offsets…');
  await fill(page, { 'Continue at': 'group', 'Other group': group });
  await press(page, 'Preview');
  await page.getByText('1 record will be skipped.').waitFor();
  await finish(page, cluster, 'Reset offsets', 'command');
  assert.equal((await cluster.api('GET', `groups/${other}`)).offsets[0].offset, 3);
  await page.close();
});

test('the matches of a search return to their topic once, also if the answer is lost', async ({ cluster, open }) => {
  const [orders, dead] = [unique('orders'), unique('dead')];
  for (const name of [orders, dead]) await cluster.api('POST', 'topics', { name, partitions: 1 });
  const write = (...values) => cluster.api('POST', `topics/${dead}/records`, {
    records: values.map((value) => ({ key: 'ada', value, headers: { '__connect.errors.topic': orders } })),
  });
  await write('timeout 1', 'invalid', 'timeout 2');
  const page = await open(href(['topics', dead]));
  // The filter counts without Enter.
  await page.getByRole('textbox', { name: 'Filter' }).fill('timeout');
  await page.getByRole('button', { name: /^Send again/ }).click();
  await press(page, 'Preview');
  await page.getByText(`2 records will be sent to ${orders}`).waitFor();
  await audit(page);
  await write('timeout 3');
  await page.route('**/resend', async (route) => {
    await route.fetch();
    await route.abort();
  }, { times: 1 });
  await press(page.getByRole('dialog'), 'Send records');
  await page.getByText('again to go on').waitFor();
  await finish(page, cluster, 'Send records');
  assert.equal(await cluster.cli('consume', orders, '-e'), 'timeout 1\ntimeout 2\n');

  await page.getByRole('button', { name: /^Send again/ }).click();
  await press(page, 'Preview');
  await page.getByText(`you already sent records to ${orders}`).waitFor();
  await finish(page, cluster, 'Send records', 'command');
  assert.equal((await cluster.cli('consume', orders, '-e')).match(/timeout/g).length, 5);
  await page.close();
});

test('the preview of a shorter retention counts the lost records', async ({ cluster, open }) => {
  const topic = unique('aged');
  await cluster.api('POST', 'topics', { name: topic, partitions: 1, configs: { 'cleanup.policy': 'compact', 'retention.ms': '6m' } });
  await cluster.api('POST', `topics/${topic}/records`, { records: [{ key: 'a', value: 'one' }, { key: 'b', value: 'two' }] });
  const page = await open(href(['topics', topic, 'settings']));
  await press(page, 'Reset cleanup.policy');
  await page.getByText(`Topic ${topic} would lose about 2 of its 2 records.`).waitFor();
  await audit(page);
  await press(page.getByRole('dialog'), 'Reset setting');
  await page.getByText('cleanup.policy was changed').first().waitFor();
  await page.close();
});
