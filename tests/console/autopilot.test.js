// The page Autopilot, maintenance and pins.

import assert from 'node:assert/strict';

import { href } from '../../web/console/src/kit/address.js';
import { figures } from '../../web/console/src/pages/autopilot/figures.js';
import { busyAutopilot } from './support/autopilot.js';
import { WAYS, fill, finish, json, press } from './support/dialogs.js';
import { HOSTILE, HOSTILE_SHOWN, audit, test, unique, unit, until, visit } from './support/harness.js';

unit('the mean of stored bytes leaves dead brokers out, and is unknown while a live one is', () => {
  const broker = (stored, alive = true) => ({ alive, load: null, stored_bytes: stored, disk_used_bytes: null, disk_total_bytes: 100 });
  const stored = (...brokers) => figures({ brokers, mean_load: null, mean_disk: null, disk_max_percent: 80 })[1];
  const known = stored(broker(25), broker(75), broker(null, false));
  assert.deepEqual([known.mean, known.band, known.columns.map(({ value }) => value)], [0.5, [0.4, 0.6], [0.25, 0.75, null]]);
  const { mean, band, meanText } = stored(broker(25), broker(null));
  assert.deepEqual([mean, band, meanText], [null, undefined, '–']);
});

test('the autopilot is paused, a broker maintained and a partition unpinned', { long: true }, async ({ cluster, open, t }) => {
  t.after(() => Promise.all([cluster.cli('autopilot', 'resume'), cluster.cli('broker-admin', 'maintain', 3, '--end')]));
  const page = await open('#/autopilot');
  const act = async (of, item) => {
    await press(page, `Actions for ${of}`);
    await press(page, item);
  };
  const [first, second] = WAYS;
  await press(page, 'Pause…');
  await finish(page, cluster, 'Pause', first);
  await page.getByText('Paused.').waitFor();
  await act('broker 3', 'Maintain…');
  await fill(page, { Duration: '2h' });
  await finish(page, cluster, 'Maintain broker', first);
  await page.getByRole('cell', { name: /^Maintenance until/ }).waitFor();
  await act('broker 3', 'End maintenance…');
  await finish(page, cluster, 'End maintenance', second);
  await press(page, 'Resume…');
  await finish(page, cluster, 'Resume', second);
  const { paused, brokers } = await json(cluster, 'autopilot');
  assert.deepEqual([paused, brokers[2].maintenance_until_ms], [false, null]);

  const topic = unique('pinned');
  await cluster.api('POST', 'topics', { name: topic, partitions: 1 });
  await cluster.cli('partition', 'move', topic, 0, '--to', '1,2,3');
  await visit(page, href(['replicas'], { topic }));
  await page.getByText('· pinned').waitFor();
  await act(`${topic} / 0`, 'Unpin…');
  await finish(page, cluster, 'Unpin', first);
  await until(async () => !(await json(cluster, 'partition', 'list', topic))[0].pinned);
});

test('the page shows 100 brokers, a denial, and a cluster without a controller', async ({ open }) => {
  const page = await open('#/autopilot');
  const answer = async (status, body) => {
    await page.route('**/api/v1/autopilot', (route) => route.fulfill({ status, json: body }));
    await page.reload();
  };
  await page.getByText('With 3 brokers it cannot heal a partition that has 3 replicas').waitFor();
  const busy = busyAutopilot(100);
  busy.obstacles[0].what = HOSTILE;
  await answer(200, { ...busy, mode: 'advise' });
  await page.getByText('It moves nothing until the setting').waitFor();
  await page.locator('.cause', { hasText: HOSTILE_SHOWN }).waitFor();
  await page.getByRole('cell', { name: 'under way', exact: true }).waitFor();
  const load = page.locator('.shares').first();
  assert.deepEqual([await load.locator('.known').count(), await load.locator('.unknown').count()], [99, 1]);
  await audit(page);

  await answer(403, { error: { code: 'PERMISSION_DENIED', message: 'denied' } });
  await page.getByText('may not see the cluster').waitFor();
  await answer(503, { error: { code: 'NO_LEADER', message: 'the cluster has no controller' } });
  await page.getByText('The autopilot is not running').waitFor();
});
