// An erasure in the console, from its start until nothing is left.

import { href } from '../../web/console/src/kit/address.js';
import { fill, finish, press } from './support/dialogs.js';
import { test, unique, until } from './support/harness.js';

test('an erasure reaches "all copies: gone" once its tombstone has had its time', async ({ cluster, open }) => {
  const topic = unique('leavers');
  await cluster.api('POST', 'topics', { name: topic, partitions: 1, configs: { 'delete.retention.ms': '1s' } });
  await cluster.cli('produce', topic, '-k', ':', { input: 'ann:secret\nbob:kept\n' });
  const page = await open(href(['erasures'], { topics: topic }));
  await page.getByLabel('Keys', { exact: true }).fill('ann');
  await press(page, 'Find and erase…');
  await page.getByText('1 record will be erased.').waitFor();
  await fill(page, { 'Type erase to confirm': 'erase' });
  await finish(page, cluster, 'Erase');
  const allCopies = page.locator('dt:text-is("All copies") + dd');
  await allCopies.waitFor();
  await until(async () => {
    await press(page, 'Show status');
    return await allCopies.textContent() === 'gone';
  }, 'all copies to be gone', 120_000);
});
