// The page Erasures.

import assert from 'node:assert/strict';
import { Buffer } from 'node:buffer';
import { readFile } from 'node:fs/promises';

import { href } from '../../web/console/src/kit/address.js';
import { fill, finish, press } from './support/dialogs.js';
import { audit, test, unique } from './support/harness.js';

test('keys from a file are found and erased, and the receipt is saved without them', async ({ cluster, open }) => {
  const topic = unique('people');
  await cluster.api('POST', 'topics', { name: topic, partitions: 1 });
  await cluster.cli('produce', topic, '-k', ':', { input: 'zoë:secret\nzoë:secret\nbob:kept\n' });
  const reader = await open(href(['topics', topic], { record: '0:0' }));
  await reader.getByRole('complementary').getByText('secret').waitFor();
  const page = await open(href(['erasures'], { topics: 'other' }));
  await page.getByLabel('Topics').fill(`(${topic}){1,2}`);
  await page.getByLabel('File of keys').setInputFiles({ name: 'keys.csv', mimeType: 'text/csv', buffer: Buffer.from('day;key\r\n1;zoë\r\n2;<b>eve\r\n') });
  await page.getByLabel('Column').fill('key');
  await press(page, 'Show status');
  await page.getByText('never erased').waitFor();
  await page.getByText('“Find and erase…” begins with a dry run').waitFor();
  await press(page, 'Find and erase…');
  await page.getByText('2 records will be erased.').waitFor();
  await page.getByText('No record was found of <b>eve.').waitFor();
  await page.getByText('Read 2 keys from 3 lines. Skipped line 1 (headings).').waitFor();
  await audit(page);
  await fill(page, { 'Type erase to confirm': 'erase' });
  await finish(page, cluster, 'Erase');
  await page.locator('dt:text-is("Keys that had records") + dd').getByText('1 of 2').waitFor();
  assert.equal((await cluster.cli('consume', topic, '-e')).trim(), 'kept');
  await page.getByRole('table', { name: 'Erasures under way' }).getByRole('row', { name: topic }).getByText('gone').waitFor();

  const [download] = await Promise.all([page.waitForEvent('download'), press(page, 'Save without keys')]);
  const saved = await readFile(await download.path(), 'utf8');
  assert.equal(JSON.parse(saved).keys[0].erased_records, 2);
  assert.match(saved, /finds keys, not values or headers/);
  assert.doesNotMatch(saved, /zoë/);

  await reader.getByText('There is no record at this offset').waitFor();
  await reader.getByRole('gridcell', { name: 'kept' }).waitFor();
  assert.doesNotMatch(await reader.locator('main').textContent(), /secret/);
  await reader.close();

  const restored = { topic, kind: 'topic', name: 'restored', records: 'pending', all: 'pending', until_ms: null, detail: '' };
  await page.route('**/erasures/status', (route) => route.fulfill({ json: { ...JSON.parse(saved), records: 'done', places: [restored] } }));
  await press(page, 'Show status');
  await page.locator('dt:text-is("Records") + dd').getByText('may still be read in topic restored').waitFor();
});
