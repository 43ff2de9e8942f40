// The pages Overview, Brokers and Replicas.

import assert from 'node:assert/strict';

import { href } from '../../web/console/src/kit/address.js';
import { healthCauses, movingFact } from '../../web/console/src/pages/brokers/health.js';
import { lagging, partitionCell, topicCell } from '../../web/console/src/pages/replicas/cells.js';
import { cancelSummary, orderedBy, timeLeft } from '../../web/console/src/pages/replicas/move-words.js';
import { Cluster } from './support/cluster.js';
import { WAYS, fill, finish, json, press } from './support/dialogs.js';
import { audit, test, unique, unit, until, visit } from './support/harness.js';

unit('a cell of the map shows the worst that holds for it', () => {
  const partition = { leader: 1, replicas: [1, 2, 3], in_sync: [1, 2, 4], leaving: [4] };
  assert.deepEqual([1, 2, 3, 4, 5].map((id) => partitionCell(partition, id, false)), ['leader', 'synced', 'behind', 'leaving', 'none']);
  assert.deepEqual([3, 5].map((id) => partitionCell(partition, id, true)), ['down', 'none']);
  assert.equal(partitionCell({ ...partition, leader: null }, 2, false), 'leaderless');
  assert.equal(partitionCell({ ...partition, error: 'no answer' }, 3, false), 'unavailable');
  const brokers = [{ broker: 1, leaders: 1, behind: 0 }, { broker: 2, leaders: 1, behind: 1 }, { broker: 3, leaders: 0, behind: 0 }];
  assert.deepEqual([1, 2, 3, 4].map((id) => topicCell({ brokers, leaderless: 0 }, id, false)), ['leader', 'behind', 'synced', 'none']);
});

unit('a new replica is behind only if the partition is under-replicated', () => {
  const moving = { leader: 1, replicas: [1, 2, 4], in_sync: [1, 2], leaving: [3], under_replicated: false };
  const healing = { ...moving, under_replicated: true };
  assert.deepEqual([moving, healing].map((it) => [partitionCell(it, 4, false), lagging(it)]), [['joining', []], ['behind', [4]]]);
});

unit('a move says how long it takes and who ordered it, or that this is unknown', () => {
  assert.deepEqual([{ left_ms: 48_200 }, { left_ms: null }, { stalled: true }].map(timeLeft), ['48 s', 'Unknown', 'Stalled']);
  const orders = [{ order: 'autopilot', autopilot_rule: 'heal' }, { order: 'drain', user: 'User:ada' }, { order: null }];
  assert.deepEqual(orders.map(orderedBy), ['Autopilot: heal', 'Drain: User:ada', 'Unknown']);
  assert.equal(cancelSummary({ moves: [{ outcome: 'cancelled' }, { outcome: 'past_return' }] }), 'Cancelled 1 of 2 moves. Past return: 1.');
});

unit('a cause says that partitions work only if all have a leader, and a disk warns before it is full', () => {
  const brokers = [{ id: 1, disk_free_bytes: 5, disk_total_bytes: 100 }, { id: 3, disk_free_bytes: null, disk_total_bytes: null }];
  const health = { controller: 1, leaderless: 0, brokers, partitions: [], causes: [{ what: 'broker 3 is down', remedy: 'start it', broker: 3, partitions: 18 }] };
  const said = (of) => healthCauses(of).map(({ level, title, text }) => `${level}: ${title} ${text}`);
  assert.equal(said(health)[0], 'warn: Broker 3 is down. 18 partitions lack a replica, internal ones included, but can be written and read. Start it.');
  assert.match(said(health)[1], /^warn: The disk of broker 1 is 95 % full/);
  assert.deepEqual(said({ ...health, leaderless: 2 }).slice(0, 2), [
    'bad: 2 partitions have no leader. They cannot be written or read.',
    'warn: Broker 3 is down. This affects 18 partitions, internal ones included. Start it.',
  ]);
});

unit('moves are a fact, not a cause', () => {
  const health = { controller: 1, leaderless: 0, moving: 2, brokers: [], partitions: [], causes: [] };
  assert.deepEqual(healthCauses(health), []);
  assert.deepEqual([2, 1, 0, null].map((moving) => movingFact({ ...health, moving })), ['2 partitions are moving', '1 partition is moving', undefined, undefined]);
});

unit('without a controller, a broker that knows no partition does not suggest that records work', () => {
  const first = (surveyed) => healthCauses({ controller: null, surveyed, brokers: [], causes: [] })[0].title;
  assert.match(first(null), /^It is not known/);
  assert.match(first({ partitions: 0, unavailable: 0 }), /^It is not known/);
  assert.equal(first({ partitions: 2, unavailable: 0 }), 'No controller answers.');
});

const placeOf = async (cluster, topic) => (await json(cluster, 'partition', 'list', topic))[0];

test('a move that cuts replicas needs the name of the topic', async ({ cluster, open }) => {
  const topic = unique('cut');
  await cluster.api('POST', 'topics', { name: topic, partitions: 1 });
  const page = await open(href(['replicas'], { topic }));
  await press(page, `Actions for ${topic} / 0`);
  await press(page, 'Move…');
  await fill(page, { Brokers: '2' });
  await press(page, 'Preview');
  await page.getByText('This cuts the replicas from 3 to 1.').waitFor();
  await page.getByRole('button', { name: 'Move partition', disabled: true }).waitFor();
  await page.getByLabel('to confirm').fill(topic);
  await page.getByRole('button', { name: 'Move partition', disabled: false }).waitFor();
  await assert.rejects(cluster.cli('partition', 'move', topic, 0, '--to', 2), /from 3 to 1/);
  await finish(page, cluster, 'Move partition');
  await until(async () => `${(await placeOf(cluster, topic)).replicas}` === '2');
  await cluster.cli('topic', 'delete', topic, '--now');
});

test('a disk has the same size among the brokers and in the autopilot', async ({ cluster }) => {
  const sizes = (brokers) => brokers.map(({ disk_total_bytes: total }) => total);
  await until(async () => {
    const [health, autopilot] = await Promise.all([cluster.api('GET', 'cluster/health'), cluster.api('GET', 'autopilot')]);
    assert.deepEqual(sizes(health.brokers), sizes(autopilot.brokers));
    return true;
  }, 'equal sizes');
});

test('a partition is moved and gets another leader, by button and by command', { long: true }, async ({ cluster, open }) => {
  const page = await open('#/replicas');
  for (const way of WAYS) {
    const topic = unique('moved');
    await cluster.api('POST', 'topics', { name: topic, partitions: 1, replication_factor: 1 });
    const [from] = (await placeOf(cluster, topic)).replicas;
    const to = (from % 3) + 1;
    await visit(page, href(['replicas'], { topic }));
    await press(page, `Actions for ${topic} / 0`);
    await press(page, 'Move…');
    await fill(page, { Brokers: `${from}, ${to}` });
    await press(page, 'Preview');
    await page.getByText('1 partition will move').waitFor();
    assert.deepEqual((await placeOf(cluster, topic)).replicas, [from]);
    await finish(page, cluster, 'Move partition', way);
    await until(async () => (await placeOf(cluster, topic)).in_sync.length === 2);

    await page.reload();
    await page.locator('.map .cell.synced').waitFor();
    await press(page, `Actions for ${topic} / 0`);
    await press(page, 'Change leader…');
    const before = (await placeOf(cluster, topic)).leader_epoch;
    await finish(page, cluster, 'Change leader', way);
    // The preferred leader soon takes over again, so only the epoch stays changed.
    await until(async () => (await placeOf(cluster, topic)).leader_epoch > before);
  }
});

test('the overview counts partitions without internal topics and with them, as the brokers do', async ({ cluster, open }) => {
  await cluster.api('POST', 'topics', { name: unique('counted'), partitions: 2 });
  const page = await open('#/');
  await until(async () => {
    const [{ partitions }, { brokers }] = await Promise.all([cluster.api('GET', 'cluster/replicas'), cluster.api('GET', 'cluster/health')]);
    const led = brokers.reduce((sum, { leaders }) => sum + leaders, 0);
    return (await page.locator('main header').textContent()).includes(`${partitions} partitions (${led} with internal topics)`);
  }, 'both numbers in the header');
});

test('a user who may not describe the cluster sees their own topics, and buttons say why they are disabled', async ({ cluster, open }) => {
  const [own, group] = [unique('own'), unique('own-group')];
  await cluster.api('POST', 'topics', { name: own, partitions: 1 });
  await cluster.cli('group', 'seek', group, '--to', 'start', '--topic', own);
  const user = await cluster.user(unique('ann'), ['describe', '--topic', own, '--group', group]);
  const page = await open('#/overview', { user });
  await page.getByRole('link', { name: own, exact: true }).waitFor();
  await page.getByText(`flowstone acl allow ${user} describe --cluster`).waitFor();
  await page.getByRole('link', { name: group }).click();
  assert.equal(await page.getByRole('button', { name: 'Reset offsets…' }).getAttribute('title'), `User:${user} may not read group ${group}`);
  assert.deepEqual((await cluster.api('GET', `denials?match=${user}`)).items, []);
  await page.close();
});

test('a new cluster shows first steps that work', { long: true }, async ({ open, t }) => {
  const cluster = await Cluster.start();
  t.after(() => cluster.stop());
  const page = await open('#/overview', { cluster });
  await page.getByRole('heading', { name: 'The cluster is ready' }).waitFor();
  await audit(page);
  assert.equal(await page.locator('.notice').count(), 0);
  const [create, produce, curl, consume] = await page.locator('.steps pre').allTextContents();
  assert.equal(await cluster.paste([create, produce, `${curl} -s >/dev/null`, `${consume} -n 2`].join('\n')), 'hello\nhello\n');
  await page.reload();
  await page.getByRole('link', { name: 'billing' }).waitFor();
  await page.close();
});

test('brokers are drained, replaced and removed, and pages name what is down', { long: true, timeout: 400_000 }, async ({ open, t }) => {
  const cluster = await Cluster.start('-n', '4');
  t.after(() => cluster.stop());
  await cluster.api('POST', 'topics', { name: 'orders', partitions: 8, replication_factor: 3 });
  const page = await open('#/brokers', { cluster });
  const broker = async (id) => (await json(cluster, 'broker-admin', 'list')).find((it) => it.id === id);
  const isStill = async () => (await json(cluster, 'partition', 'list', '--moving')).length === 0;
  const begin = async (view, button) => {
    await visit(page, view);
    await page.reload();
    await press(page, button);
  };
  const carryOut = async (verb, way) => {
    await page.locator('.plan').waitFor();
    await finish(page, cluster, verb, way);
    await until(isStill);
  };

  for (const way of WAYS) {
    await begin('#/brokers/4', 'Drain…');
    await carryOut('Drain broker', way);
    await until(async () => (await broker(4)).replicas === 0);
    await begin('#/brokers/4', 'Stop draining…');
    await finish(page, cluster, 'Stop draining', way);
    await until(async () => !(await broker(4)).draining);
    await begin('#/brokers', 'Rebalance…');
    await press(page, 'Preview');
    await carryOut('Rebalance', way);
    await until(async () => (await broker(4)).replicas > 0);
  }
  await cluster.cli('broker-admin', 'drain', 4);
  await cluster.cli('broker-admin', 'drain', 4, '--undo');

  // A move to a broker that has just died stays in progress.
  await cluster.kill(4);
  await cluster.cli('partition', 'move', 'orders', 0, '--to', '1,2,4', '--no-wait');
  await begin('#/replicas', 'Cancel the move of orders / 0');
  await finish(page, cluster, 'Cancel the move');
  await cluster.restart(4);
  await until(isStill);
  assert.deepEqual((await placeOf(cluster, 'orders')).replicas.sort(), [1, 2, 3]);

  await cluster.kill(3);
  await visit(page, '#/overview');
  await page.locator('.cause', { hasText: 'Broker 3 is down.' }).waitFor();
  await until(async () => await page.locator('.map .cell.down').count() === 8);
  await audit(page);
  await begin('#/brokers/3', 'Replace…');
  await press(page, 'Preview');
  await carryOut('Replace broker');
  await until(async () => (await broker(3)).replicas === 0);
  await begin('#/brokers/3', 'Decommission…');
  await page.getByLabel('to confirm').fill('3');
  await carryOut('Decommission');
  await until(async () => await broker(3) === undefined);

  await Promise.all([cluster.kill(2), cluster.kill(4)]);
  await visit(page, '#/overview');
  await page.locator('.cause', { hasText: 'No controller answers.' }).waitFor();
  await page.locator('.map').getByRole('link', { name: 'orders' }).waitFor();
  await page.getByText('Incomplete.').first().waitFor();
});

test('above 500 partitions, a cell of the map is a topic', { long: true }, async ({ open, t }) => {
  const cluster = await Cluster.start();
  t.after(() => cluster.stop());
  for (const name of ['a', 'b', 'c']) await cluster.api('POST', 'topics', { name, partitions: 167 });
  const page = await open('#/replicas', { cluster });
  await page.getByText('There are 501 partitions, so a cell stands for a whole topic.').waitFor();
  assert.equal(await page.locator('.map .stack').count(), 3);
  await page.locator('.map .stack').first().click();
  await until(async () => await page.locator('.map .stack').count() === 167);
});
