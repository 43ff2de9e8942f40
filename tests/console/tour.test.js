// Every page: with hostile names, narrow, dark, behind a proxy, and as a user without permissions.

import assert from 'node:assert/strict';

import { href } from '../../web/console/src/kit/address.js';
import { shown } from '../../web/console/src/kit/text.js';
import { audit, test, unique, visit } from './support/harness.js';
import { GROUPS, LONG_TOPIC, fillWithHostileNames } from './support/hostile.js';
import { startProxy } from './support/proxy.js';
import { tour } from './support/tour.js';

/** Fails if the page shows an error, if users' text has become an element, or if it holds a raw control character. */
async function assertClean(page, view) {
  assert.deepEqual(await page.locator('main [role=alert]').allTextContents(), [], view);
  assert.equal(await page.locator('body img').count(), 0, view);
  const text = `${await page.title()} ${await page.locator('body').textContent()}`;
  for (const raw of ['\u202e', '\u001b', 'undefined', 'NaN', '[object ']) assert(!text.includes(raw), `${view} shows ${shown(raw)}`);
}

async function checkAllPages(cluster, page) {
  await tour(page, await fillWithHostileNames(cluster), async (view) => {
    await assertClean(page, view);
    await audit(page);
  });
  await page.close();
}

test('every page shows hostile names as text, behind the prefix of a proxy', async ({ cluster, open, t }) => {
  const base = await startProxy(t, cluster.url());
  const page = await open('', { base });
  await page.goto(`${base}/`);
  assert(page.url().startsWith(`${base}/ui/`));
  await checkAllPages(cluster, page);
});

test('every page fits a narrow screen in dark colours', { long: true }, async ({ cluster, open }) => {
  await checkAllPages(cluster, await open('', { narrow: true, dark: true }));
});

for (const [look, options] of Object.entries({
  'wide and dark': { dark: true },
  'narrow and light': { narrow: true },
  'at 720 pixels': { viewport: { width: 720, height: 800 } },
  'at 1280 pixels': { viewport: { width: 1280, height: 720 } },
})) {
  test(`every page is in order ${look}`, { long: true }, async ({ cluster, open }) => checkAllPages(cluster, await open('', options)));
}

test('every page is empty or denied for a user without permissions', { long: true }, async ({ cluster, open }) => {
  const page = await open('', { user: await cluster.user(unique('nobody')) });
  await tour(page, await fillWithHostileNames(cluster), async (view) => {
    await assertClean(page, view);
    await audit(page);
  });
});

test('groups with any name open from their list', async ({ cluster, open }) => {
  await fillWithHostileNames(cluster);
  const page = await open('#/groups');
  for (const group of GROUPS) {
    await visit(page, href(['groups'], { match: group }));
    await page.getByRole('link', { name: shown(group), exact: true }).click();
    await page.getByRole('heading', { name: `Groups / ${shown(group)}` }).waitFor();
    await page.locator('main td').getByText(LONG_TOPIC).first().waitFor();
  }
  await page.close();
});
