// The page Backups, and what the overview says of backups.

import assert from 'node:assert/strict';
import { renameSync } from 'node:fs';

import { choose, topicWith } from './records-support.js';
import { Cluster } from './support/cluster.js';
import { fill, finish, press } from './support/dialogs.js';
import { audit, test, visit } from './support/harness.js';

test('a cluster without an archive says how to get one', async ({ open }) => {
  const page = await open('#/backups');
  await page.getByRole('heading', { name: 'This cluster takes no backups' }).waitFor();
  await page.getByText('flowstone archive enable').waitFor();
});

test('a backup is taken and verified, a topic restored, and a lost archive shown', async ({ open, t }) => {
  const cluster = await Cluster.start('--archive');
  t.after(() => cluster.stop());
  const topic = await topicWith(cluster, [{ value: 'a' }, { value: 'b' }]);
  const page = await open('#/backups', { cluster, user: null });
  const dialog = page.getByRole('dialog');
  await press(page, 'Take a backup…');
  await finish(page, cluster, 'Take backup');
  const { number } = (await cluster.api('GET', 'archive')).newest;

  await choose(page, `Actions for backup ${number}`, 'Verify…');
  await fill(page, { 'Read every object': true });
  await dialog.getByText(`flowstone backup verify ${number} --read`).waitFor();
  await press(dialog, 'Verify backup');
  await dialog.getByText('No fault was found in 1 object').waitFor();
  await press(dialog, 'Close');

  await press(page, 'Restore a topic…');
  await fill(page, { 'Topic in the backup': topic });
  await press(dialog, 'Preview');
  await dialog.getByRole('alert').getByText('exists').waitFor();
  await fill(page, { 'New name': 'before' });
  await press(dialog, 'Preview');
  await dialog.getByText('has 2 records in 1 partition').waitFor();
  await press(dialog, 'Restore topic');
  await dialog.getByRole('link', { name: 'before' }).waitFor();
  await press(dialog, 'Close');
  assert.equal(await cluster.cli('consume', 'before', '--to-end'), 'a\nb\n');
  await page.getByRole('table', { name: 'Holds' }).getByText('Topic').waitFor();
  await audit(page);

  await visit(page, '#/overview');
  await page.getByText(/last backup (just now|.* ago)/).waitFor();
  renameSync(cluster.ready.archive, `${cluster.ready.archive}-away`);
  await cluster.cli('cluster', 'config', 'set', 'backup.interval=1s');
  await page.getByRole('link', { name: 'Show backups' }).first().waitFor();
  await audit(page);
  await page.close();
});
