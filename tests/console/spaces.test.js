// The page Spaces, as an owner sees it.

import assert from 'node:assert/strict';

import { audit, test, unique } from './support/harness.js';

test('an owner sees only its own space, with each limit beside its use', async ({ cluster, open, t }) => {
  const [own, other] = [unique('ads'), unique('pay')];
  const user = await cluster.user(unique('ann'));
  await cluster.api('POST', 'topics', { name: `${own}.clicks`, partitions: 2 });
  await cluster.api('POST', 'spaces', { name: own, prefix: `${own}.`, owner: user, limits: { partitions: 2, disk_bytes: 1e9 }, rules: ['partitions<=1'] });
  await cluster.api('POST', 'spaces', { name: other, prefix: `${other}.` });
  t.after(() => Promise.all([own, other].map((name) => cluster.api('DELETE', `spaces/${name}`))));

  const stranger = await cluster.user(unique('bob'));
  const headers = { authorization: `Basic ${btoa(`${stranger}:${cluster.password(stranger)}`)}` };
  assert.equal((await fetch(`${cluster.url(1)}/api/v1/topics/${own}.clicks`, { headers })).status, 403);

  const page = await open('#/spaces', { user });
  const rows = page.getByRole('table', { name: 'Spaces' }).locator('tbody tr');
  await rows.getByText('Full: partitions').waitFor();
  await rows.getByText('2 of 2').waitFor();
  assert.equal(await rows.count(), 1);
  await audit(page);

  await page.getByRole('link', { name: own, exact: true }).click();
  await page.getByText('New topics and partitions are refused.').waitFor();
  await page.getByRole('table', { name: 'Refused clients' }).getByText(stranger).first().waitFor();
  await page.getByRole('table', { name: 'Topics that break a rule' }).getByText(`${own}.clicks`).waitFor();
  await audit(page);
});
