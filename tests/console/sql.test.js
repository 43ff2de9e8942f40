// The pages SQL and Pipes.

import assert from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';

import { href } from '../../web/console/src/kit/address.js';
import { topicWith } from './records-support.js';
import { press } from './support/dialogs.js';
import { audit, HOSTILE, HOSTILE_SHOWN, test, unique } from './support/harness.js';

test('a query shows its rows as exact text, and a mistake shows its place', async ({ cluster, open }) => {
  const values = [`{"id":9007199254740993,"note":${JSON.stringify(HOSTILE)}}`, '{"id":2}'];
  const topic = await topicWith(cluster, values.map((value) => ({ value })));
  const page = await open(href(['sql'], { sql: `SELECT id, note FROM "${topic}" ORDER BY id` }));
  await press(page, 'Run');
  await page.getByText(/^2 rows in/).waitFor();
  assert.deepEqual(await page.locator('main td').allTextContents(), ['2', 'NULL', '9007199254740993', HOSTILE_SHOWN]);
  assert.match(await cluster.paste(await page.locator('.command pre').textContent()), /^9007199254740993 /m);
  await audit(page);

  await page.getByLabel('Query').fill(`SELECT id,\n  nope FROM "${topic}"`);
  await page.keyboard.press('Control+Enter');
  await page.getByText('line 2, column 3').waitFor();
  assert.match(await page.locator('.sql-excerpt').textContent(), /\^{4}/);
  assert.equal(await page.locator('main td').count(), 0);
});

test('Stop ends the request of a running query', async ({ open }) => {
  const page = await open(href(['sql'], { sql: 'SELECT * FROM slow' }));
  await page.route('**/api/v1/sql', () => {});
  await press(page, 'Run');
  await page.getByText('Running…').waitFor();
  await Promise.all([page.waitForEvent('requestfailed'), press(page, 'Stop')]);
  await page.getByText('Ask your topics').waitFor();
});

test('a pipe shows that it runs, and then why it has failed', async ({ cluster, open }) => {
  const [topic, name] = [await topicWith(cluster, [{ value: '{"id":1}' }]), unique('ids')];
  const file = join(cluster.home, `${name}.toml`);
  const sql = `CREATE TABLE "${topic}" (id BIGINT); SELECT id FROM "${topic}"`;
  writeFileSync(file, `name = '${name}'\nsql = '${sql}'\nstate_dir = '${join(cluster.home, name)}'\n[to]\ntopic = '${name}-out'\n`);
  cluster.begin('pipe', 'run', file);
  const page = await open(href(['pipes'], { match: name }));
  await page.getByRole('row', { name: new RegExp(`${name} Running`) }).waitFor();
  await audit(page);
  await cluster.api('POST', `topics/${topic}/value`, '{"id":"one"}');
  await page.getByText(`Pipe ${name} has failed.`).waitFor();
  await page.locator('.cause').getByText('offset 1').waitFor();
  // Other tests expect the shared cluster without a failed pipe's topics and groups.
  await cluster.cli('pipe', 'reset', file, '--remove');
});
