// The page Topics: the list, a topic's tabs, and the changes of a topic.

import assert from 'node:assert/strict';

import { becomes, choose, stored, topicWith } from './records-support.js';
import { fill, finish, press } from './support/dialogs.js';
import { audit, test, unique, visit } from './support/harness.js';

/** Returns the texts of the cells of a table's rows. */
function cells(page, label) {
  return page.getByRole('table', { name: label }).locator('tbody tr')
    .evaluateAll((rows) => rows.map((row) => [...row.children].map((cell) => cell.textContent)));
}

test('a topic is created, given partitions and a setting, and deleted', async ({ cluster, open }) => {
  const topic = unique('created');
  const described = () => cluster.api('GET', `topics/${topic}`);
  const retention = async () => (await described()).configs.find(({ key }) => key === 'retention.ms').value;
  const page = await open('#/topics');
  const dialog = page.getByRole('dialog');
  await page.getByRole('button', { name: 'Create topic' }).click();
  await dialog.getByLabel('Name').fill(topic);
  await dialog.getByLabel('Partitions').fill('2');
  await dialog.getByLabel('Keep records for').fill('soon');
  await dialog.getByRole('button', { name: 'Create' }).click();
  await dialog.getByRole('alert').getByText('retention.ms').waitFor();
  await dialog.getByLabel('Keep records for').fill('7');
  await dialog.getByRole('button', { name: 'Create' }).click();
  await dialog.getByRole('alert').getByText('needs a unit, as in 7d').waitFor();
  await dialog.getByLabel('Keep records for').fill('2d');
  await dialog.getByText(`flowstone topic create ${topic} --partitions 2 --config retention.ms=2d`).waitFor();
  await dialog.getByRole('button', { name: 'Create' }).click();
  await page.getByText('2 partitions · 0 records · kept 2 d').waitFor();

  await page.getByRole('link', { name: 'Partitions' }).click();
  await page.getByRole('heading', { name: 'Traffic' }).waitFor();
  await choose(page, 'Change', 'Add partitions…');
  await dialog.getByRole('button', { name: 'Add partitions' }).click();
  await becomes(async () => (await cells(page, 'Partitions')).map(([partition]) => partition), ['0', '1', '2']);

  await page.getByRole('navigation', { name: 'Topic' }).getByRole('link', { name: 'Settings' }).click();
  await page.getByRole('button', { name: 'Change retention.ms' }).click();
  await dialog.getByLabel('Value').fill('3d');
  await dialog.getByRole('button', { name: 'Preview' }).click();
  await dialog.getByRole('button', { name: 'Change setting' }).click();
  await becomes(retention, '259200000');
  await becomes(async () => (await cells(page, 'Settings')).find(([key]) => key.startsWith('retention.ms')).slice(1, 3), ['3 d', 'Topic']);

  await choose(page, 'Change', 'Delete…');
  await dialog.getByText('Deletes 3 partitions').waitFor();
  await dialog.getByText('This cannot be undone.').waitFor();
  assert.equal(await dialog.getByRole('button', { name: 'Delete topic' }).getAttribute('aria-disabled'), 'true');
  await dialog.getByLabel('to confirm').fill(topic);
  await dialog.getByRole('button', { name: 'Delete topic' }).click();
  await page.getByText(`Deleted ${topic} for good`).waitFor();
  await page.getByRole('heading', { name: 'Topics', exact: true }).waitFor();
  await visit(page, `#/topics/${topic}`);
  await page.getByRole('heading', { name: 'No such topic' }).waitFor();
});

test('a protected topic says so, explains its refusals, and can be deleted once the protection is off', async ({ cluster, open }) => {
  const topic = await topicWith(cluster, [{ value: 'a' }]);
  const page = await open(`#/topics/${topic}/settings`);
  const dialog = page.getByRole('dialog');
  await choose(page, 'Change', 'Protect…');
  await finish(page, cluster, 'Protect topic', 'command');
  await page.locator('main header').getByText('protected').waitFor();
  await page.getByText('This topic is protected. Nobody can delete').waitFor();
  await audit(page);
  for (const item of ['Trim…', 'Delete…']) {
    assert.match(await page.locator('.panel').getByText(item).getAttribute('title'), /is protected/);
  }

  await press(page, 'Change retention.ms');
  await fill(page, { Value: '1s' });
  await press(dialog, 'Preview');
  await dialog.getByRole('alert').getByText('protected').first().waitFor();
  await press(dialog, 'Cancel');

  await choose(page, 'Change', 'Stop protecting…');
  await dialog.getByLabel('to confirm').fill(topic);
  await finish(page, cluster, 'Stop protecting');
  await page.getByText('This topic is protected. Nobody').waitFor({ state: 'detached' });
  await choose(page, 'Change', 'Delete…');
  await dialog.getByText('Deletes 1 partition with 1 record').waitFor();
});

test('a trim removes the records of its preview, and none that came later', async ({ cluster, open }) => {
  const topic = await topicWith(cluster, [{ value: 'a' }, { value: 'b' }]);
  const page = await open(`#/topics/${topic}`);
  const dialog = page.getByRole('dialog');
  await choose(page, 'Change', 'Trim…');
  await dialog.getByLabel('Remove', { exact: true }).selectOption('All records');
  await dialog.getByLabel('to confirm').fill(topic);
  await dialog.getByRole('button', { name: 'Preview' }).click();
  await becomes(() => cells(page, 'Records to remove'), [['0', '0', '2', '2']]);
  await audit(page);
  await cluster.cli('produce', topic, { input: 'later' });
  await dialog.getByRole('button', { name: 'Remove records' }).click();
  await becomes(() => page.locator('.record-rows [role=row] > :last-child').allTextContents(), ['later']);
  assert.deepEqual((await stored(cluster, topic)).map(({ value }) => value), ['later']);
});

test('an open tab neither deletes nor mixes up a topic that was created again', async ({ cluster, open }) => {
  const topic = await topicWith(cluster, [{ value: 'old' }]);
  const page = await open(`#/topics/${topic}?record=0:0`);
  await choose(page, 'Change', 'Delete…');
  await page.getByText('Deletes 1 partition with 1 record').waitFor();
  await page.getByLabel('to confirm').fill(topic);
  // A hidden tab does not poll, so only the button can notice the new topic.
  await page.evaluate(() => Object.defineProperty(document, 'hidden', { value: true, configurable: true }));
  await cluster.api('DELETE', `topics/${topic}`);
  await cluster.api('POST', 'topics', { name: topic, partitions: 1 });
  await cluster.cli('produce', topic, { input: 'new' });
  await press(page, 'Delete topic');
  await page.getByRole('heading', { name: 'Another topic has this name now' }).waitFor();
  await press(page, 'Close');
  await becomes(() => page.getByRole('complementary').locator('pre').textContent(), 'new');
  await becomes(() => page.locator('.record-rows [role=row] > :last-child').allTextContents(), ['new']);
});

test('the list and the tabs show a topic with its groups and ACLs, and a reader cannot change it', async ({ cluster, open }) => {
  const topic = await topicWith(cluster, [{ value: 'a' }, { value: 'b' }, { value: 'c' }]);
  const group = unique('billing');
  await cluster.cli('group', 'seek', group, '--topic', topic, '--to', 1);
  const user = await cluster.user(unique('ann'), ['consume', '--topic', topic]);
  const page = await open(`#/topics?match=${topic}`);
  await becomes(async () => (await cells(page, 'Topics')).map((row) => [...row.slice(0, 4), row[7]]), [[topic, '1', '3', '3', group]]);
  await visit(page, `#/topics/${topic}/permissions`);
  await becomes(async () => (await cells(page, 'ACLs')).map(([who, may]) => `${who} ${may}`).sort(), [`User:${user} describe`, `User:${user} read`]);
  await visit(page, `#/topics/${topic}/groups`);
  await page.getByRole('link', { name: 'Unread records' }).click();
  await becomes(() => page.locator('.record-rows [role=row] > :last-child').allTextContents(), ['b', 'c']);
  await page.close();

  const reader = await open(`#/topics/${topic}/settings`, { user });
  await reader.getByText(`flowstone acl allow ${user} describe-configs --topic ${topic}`).waitFor();
  await reader.getByRole('button', { name: 'Change' }).click();
  assert.equal(await reader.getByRole('button', { name: 'Delete…' }).getAttribute('title'), `User:${user} may not delete topic ${topic}`);
});
