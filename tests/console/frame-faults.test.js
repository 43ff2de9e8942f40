// The console while a broker is killed and started again, and the login at an identity provider.

import assert from 'node:assert/strict';

import { LONG, audit, settled, test, until, visit } from './support/harness.js';
import { LONG_TOPIC, fillWithHostileNames } from './support/hostile.js';
import { startProvider } from './support/provider.js';
import { tour } from './support/tour.js';

const healthy = (cluster) => until(async () => (await cluster.api('GET', 'cluster/health')).healthy, 'a healthy cluster');

/**
 * Brokers 1 and 2 each add a warning if the disk that the tests run on is nearly full. Topics with two replicas, which
 * other tests leave behind, add one problem.
 */
async function otherProblems(cluster) {
  const { brokers, leaderless } = await cluster.api('GET', 'cluster/health');
  const full = brokers.filter(({ id, disk_free_bytes: free, disk_total_bytes: total }) => id !== 3 && total > 0 && free <= total / 10);
  return full.length + Number(leaderless > 0);
}

test('with a broker killed the pages name it, and its own console leads through the login to the same view', async ({ cluster, open }) => {
  const more = await fillWithHostileNames(cluster);
  const view = '#/topics?match=www';
  const [other, own] = [await open('#/overview'), await open(view, { broker: 3 })];
  const row = own.getByRole('link', { name: LONG_TOPIC });
  await row.waitFor();
  await other.setViewportSize({ width: 1280, height: 900 });
  const card = other.locator('.two .scroll', { has: other.getByRole('table', { name: 'Brokers' }) });
  await until(() => card.evaluate((element) => element.scrollWidth <= element.clientWidth), 'all columns of the brokers to fit');
  const brokers = await open('#/brokers', { broker: 3 });
  const states = brokers.getByRole('table', { name: 'Brokers' }).locator('tbody td:nth-child(2)');
  await states.first().waitFor();
  const knowsOthers = () => performance.getEntriesByType('resource').some(({ name }) => name.endsWith('/cluster/health'));
  await until(() => own.evaluate(knowsOthers), 'the addresses of the other consoles');
  await cluster.kill(3);
  try {
    await brokers.getByText(/does not answer/).first().waitFor();
    await until(async () => `${await states.allTextContents()}` === 'Unknown,Unknown,Unknown', 'unknown states');
    await brokers.close();
    await own.getByText(/does not answer.*These data were loaded .* ago/).waitFor();
    assert(await row.isVisible());
    await own.getByText('Broker 3, which serves this console, cannot be reached').waitFor();
    const elsewhere = new URL(await own.getByRole('link', { name: 'broker 1', exact: true }).getAttribute('href'));
    assert.deepEqual([elsewhere.port, elsewhere.pathname + elsewhere.hash], [new URL(cluster.url(1)).port, `/ui/${view}`]);
    await until(async () => /no (other )?broker can take/.test(await cluster.cli('autopilot')), 'no promise of healing');
    await other.locator('.causes').getByText(/broker 3/i).first().waitFor();
    await until(async () => {
      const name = new RegExp(`^Brokers (Warning|Problem) ?${1 + await otherProblems(cluster)}$`);
      return other.locator('nav').getByRole('link', { name }).isVisible();
    }, 'the count of problems beside Brokers');
    await tour(other, LONG ? more : [], () => LONG && audit(other));
    await visit(other, view);
    await other.getByRole('link', { name: LONG_TOPIC }).waitFor();
  } finally {
    await cluster.restart(3);
  }

  await own.getByLabel('User').fill('admin');
  await own.getByLabel('Password').fill(cluster.password('admin'));
  await own.keyboard.press('Enter');
  await row.waitFor();
  assert.equal(new URL(own.url()).hash, view);
  await Promise.all([own.close(), other.close(), healthy(cluster)]);
});

test('a login at the identity provider returns to the same view, with the permissions of its groups', async ({ cluster, open, t }) => {
  await fillWithHostileNames(cluster);
  const provider = await startProvider(t, cluster.url(3), cluster.home);
  await cluster.cli('role', 'grant', 'viewer', 'Group:support');
  await cluster.kill(3);
  await cluster.restart(3, provider.env);

  const view = '#/topics?match=www';
  const page = await open(view, { user: null, broker: 3, origins: [provider.url] });
  const singleSignOn = page.getByRole('button', { name: 'single sign-on' });
  await singleSignOn.click();
  await page.getByRole('link', { name: 'Refuse' }).click();
  await page.getByRole('alert').getByText('access_denied').waitFor();
  assert.equal(page.url(), `${cluster.url(3)}/ui/${view}`);
  await audit(page);

  await singleSignOn.click();
  await page.getByRole('link', { name: 'Allow' }).click();
  await page.getByRole('link', { name: LONG_TOPIC }).waitFor();
  assert.equal(page.url(), `${cluster.url(3)}/ui/${view}`);
  assert.match(await page.locator('.who').textContent(), /olga.*Group:support/);
  await visit(page, `#/topics/${LONG_TOPIC}`);
  await page.getByRole('button', { name: 'Produce…', disabled: true }).press('Enter');
  await page.getByRole('status').getByText('User:olga may not write to topic').waitFor();

  // Another broker accepts the same cookie, although it knows no provider.
  await page.close();
  const second = await page.context().newPage();
  await second.goto(`${cluster.url(1)}/ui/${view}`);
  await settled(second);
  await second.getByRole('link', { name: LONG_TOPIC }).waitFor();
  await healthy(cluster);
});

test('a login that expires leads to the form, and from there to the same view', async ({ cluster, open }) => {
  const view = '#/brokers/2';
  const page = await open(view);
  const cookies = await page.context().cookies();
  assert(cookies.length > 0);
  // A browser drops the cookie when its time is over.
  await page.context().addCookies(cookies.map((cookie) => ({ ...cookie, expires: 1 })));
  await page.getByText('Your login has ended').waitFor();
  assert.equal(await page.getByRole('navigation', { name: 'Pages' }).count(), 0);
  await page.getByLabel('User').fill('admin');
  await page.getByLabel('Password').fill(cluster.password('admin'));
  await page.keyboard.press('Enter');
  await page.getByRole('heading', { name: 'Broker 2' }).waitFor();
  assert.equal(new URL(page.url()).hash, view);
});
