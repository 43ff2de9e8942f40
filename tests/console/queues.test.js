// The page Queues.

import assert from 'node:assert/strict';

import { href } from '../../web/console/src/kit/address.js';
import { shown } from '../../web/console/src/kit/text.js';
import { isNotedAsFull, showQueue } from '../../web/console/src/pages/queues/notes.js';
import { lagParts } from '../../web/console/src/pages/queues/words.js';
import { WAYS, fill, finish, press } from './support/dialogs.js';
import { HOSTILE_NAME, audit, test, unique, unit, until, visit } from './support/harness.js';

/** Creates a topic of one partition with these values. */
async function topicWith(cluster, ...values) {
  const name = unique('jobs');
  await cluster.api('POST', 'topics', { name, partitions: 1 });
  if (values.length > 0) await cluster.api('POST', `topics/${name}/records`, { records: values.map((value) => ({ value })) });
  return name;
}

const row = (page, table, text) => page.getByRole('table', { name: table }).getByRole('row').filter({ hasText: text });

async function choose(page, item) {
  await page.getByRole('button', { name: /^Change\W*$/ }).click();
  await press(page, item);
}

unit('the parts of a lag add up to it', () => {
  const open = { available: 1, locked: 2, waiting: 0 };
  assert.deepEqual([1140, 3].map((lag) => lagParts(lag, open)), ['1 available · 2 locked · 1,137 not read yet', '1 available · 2 locked']);
});

unit('a note leads to its queue or else to the list, and a queue below its bound is not full', () => {
  const nearlyFull = { kind: 'queues', what: 'queue `mail` holds 60% of its bound of 1 GiB in jobs/0; at 100% producers are refused' };
  const stalled = { kind: 'queues', what: 'queue `mail` is stalled in jobs/0: the topic `dead` does not exist' };
  const leftOut = { kind: 'queues', what: '3 more notes about queues are left out' };
  assert.deepEqual([nearlyFull, stalled, leftOut].map((note) => showQueue(note)[1]), ['#/queues/mail', '#/queues/mail', '#/queues']);
  assert.equal(isNotedAsFull([nearlyFull, stalled, leftOut], 'mail'), false);
});

test('a queue shows its lag, attempts, workers and the reason of a stall, and links to records and dead letters', async ({ cluster, open, t }) => {
  const [name, topic, dead] = [unique('mail'), await topicWith(cluster, 'flaky', 'bad'), await topicWith(cluster)];
  const configs = { 'errors.deadletterqueue.topic.name': dead, 'flowstone.backoff.ms': '0', 'share.record.lock.duration.ms': '1h' };
  await cluster.api('POST', 'queues', { name, topics: [topic], configs });
  const take = async () => (await cluster.api('POST', `queues/${name}/take?wait=20s`)).jobs[0];
  const settle = ({ receipt }, outcome) => cluster.api('POST', `queues/${name}/settle`, { jobs: [{ receipt, outcome }] });
  await settle(await take(), 'release');
  const [flaky, bad] = [await take(), await take()];
  const worker = cluster.begin('queue', 'take', name);
  t.after(() => worker.kill('SIGKILL'));
  await cluster.api('DELETE', `topics/${dead}`);
  await settle(bad, 'reject');
  await until(async () => {
    const { figures } = await cluster.api('GET', `queues/${name}`);
    return figures.stalled_partitions === 1 && figures.workers === 1;
  });

  const page = await open(href(['queues'], { match: name }));
  await row(page, 'Queues', '1 partition stalled').waitFor();
  const [, topics, lag, age, workers] = await row(page, 'Queues', name).getByRole('cell').allTextContents();
  assert.deepEqual([topics, lag, workers], [topic, '2', '1']);
  assert.match(age, /^\d.* s$/);
  await page.getByRole('navigation', { name: 'Pages' }).getByRole('link', { name: /Queues.*1/ }).waitFor();
  await page.getByRole('link', { name, exact: true }).click();
  await page.locator('.cause', { hasText: 'is stalled' }).filter({ hasText: dead }).waitFor();
  await row(page, 'Workers', 'Flowstone').waitFor();
  await row(page, 'Open records', 'Becoming a dead letter').waitFor();
  assert.equal(await page.getByRole('link', { name: dead, exact: true }).getAttribute('href'), `#/topics/${dead}`);
  await audit(page);

  await row(page, 'Open records', '2 of 5').getByRole('link').click();
  await page.getByRole('heading', { name: `Offset ${flaky.offset}` }).waitFor();
  await page.locator('.topic-queues').getByRole('link', { name }).click();
  await page.getByRole('heading', { name: `Queues / ${name}` }).waitFor();
  await choose(page, 'Delete…');
  await page.getByLabel('to confirm').fill(name);
  await press(page.getByRole('dialog'), 'Delete queue');
  await page.getByText('Stop them first, or tick the box.').waitFor();
  await fill(page, { 'Even if it has workers': true });
  await finish(page, cluster, 'Delete queue');
  await assert.rejects(cluster.api('GET', `queues/${name}`), /UNKNOWN_QUEUE/);
});

test('a full queue is named in the overview and in the list, and its page accounts for its whole lag', async ({ cluster, open }) => {
  const [name, topic] = [unique('full`queue'), await topicWith(cluster, 'a', 'b', 'c')];
  await cluster.api('POST', 'queues', { name, topics: [topic], configs: { 'flowstone.hold.bytes': '10' } });
  await until(async () => (await cluster.api('GET', 'cluster/health')).notes.some(({ what }) => what.includes(name)), 'the note');

  const page = await open(href(['queues'], { match: name }));
  await row(page, 'Queues', 'Full: refuses producers').filter({ hasText: 'No workers' }).waitFor();
  await audit(page);
  await visit(page, '#/');
  await page.locator('.cause', { hasText: 'it is full' }).getByRole('link', { name: 'Show queue', exact: true }).click();
  await page.getByRole('heading', { name: `Queues / ${name}` }).waitFor();
  await page.getByRole('heading', { name: 'Lag', exact: true }).waitFor();
  const [state, lag, parts] = await page.locator('main dd').allTextContents();
  assert.deepEqual([state, lag, parts], ['Full: refuses producers · No workers', '3 unfinished', '3 not read yet']);
  // Its note would be a warning in later tests.
  await cluster.api('DELETE', `queues/${encodeURIComponent(name)}`);
});

test('queues with hostile names are created, changed, moved and deleted, by button and by command', async ({ cluster, open }) => {
  const page = await open('#/queues');
  const [first, second] = [await topicWith(cluster, 'a', 'b'), await topicWith(cluster, 'c')];
  for (const way of WAYS) {
    const name = `-${way}/../queue ${HOSTILE_NAME}`;
    const describe = () => cluster.api('GET', `queues/-?name=${encodeURIComponent(name)}`);
    const lagIs = (lag) => until(async () => (await describe()).figures.lag === lag, `a lag of ${lag} by ${way}`);
    await visit(page, '#/queues');
    await press(page, 'Create queue…');
    await fill(page, { Name: name, Topics: first, Order: 'key' });
    await finish(page, cluster, 'Create', way);
    await lagIs(2);
    assert.equal((await describe()).queue.is_ordered, true, way);

    await visit(page, href(['queues', name]));
    await choose(page, 'Topics…');
    await fill(page, { Topics: `${first}, ${second}` });
    await press(page, 'Preview');
    await finish(page, cluster, 'Change topics', way);
    await lagIs(3);

    await choose(page, 'Seek…');
    await fill(page, { 'Continue at': 'end', Topic: first });
    await press(page, 'Preview');
    await page.getByText('skips records').waitFor();
    await lagIs(3);
    await finish(page, cluster, 'Seek', way);
    await lagIs(1);

    await visit(page, href(['queues', name, 'settings']));
    await press(page, 'Change share.delivery.count.limit');
    await fill(page, { Value: '9' });
    await press(page, 'Preview');
    await finish(page, cluster, 'Change setting', way);
    await until(async () => (await describe()).queue.configs.some(({ value }) => value === '9'));

    await choose(page, 'Delete…');
    await page.getByLabel('to confirm').fill(shown(name));
    await finish(page, cluster, 'Delete queue', way);
    await until(() => describe().then(() => false, (error) => error.message.includes('UNKNOWN_QUEUE')));
  }
  await page.close();
});

test('a queue is paused, its jobs are changed and its dead letters are retried, by button and by command', async ({ cluster, open }) => {
  const page = await open('#/queues');
  for (const way of WAYS) {
    const [name, topic, dead] = [unique('incident'), await topicWith(cluster, 'first', 'second'), await topicWith(cluster)];
    await cluster.api('POST', 'queues', { name, topics: [topic], configs: { 'errors.deadletterqueue.topic.name': dead } });
    await cluster.api('POST', `queues/${name}/take?wait=20s`);
    const reaches = (holds) => until(async () => holds(await cluster.api('GET', `queues/${name}`)), `${holds} by ${way}`);
    await visit(page, href(['topics'], { match: topic }));
    await row(page, 'Topics', topic).getByRole('link', { name }).click();
    await page.getByRole('heading', { name: 'Outcomes' }).waitFor();

    await press(page, 'Pause…');
    await finish(page, cluster, 'Pause', way);
    await reaches(({ queue }) => queue.is_paused);
    await press(page, `Change ${topic} / 0 @ 0`);
    await fill(page, { Action: 'reject', Reason: 'wrong address' });
    await finish(page, cluster, 'Change job', way);
    await choose(page, 'One job…');
    await fill(page, { Partition: '0', Offset: '1', Action: 'drop' });
    await finish(page, cluster, 'Change job', way);
    await reaches(({ figures, dead_letters: letters }) => figures.lag === 0 && letters === 1);

    await press(page, 'Retry dead letters…');
    await fill(page, { Filter: 'address' });
    await press(page, 'Preview');
    await row(page, 'First dead letters', 'first').waitFor();
    await finish(page, cluster, 'Retry', way);
    await choose(page, 'Holding and erasures…');
    await fill(page, { 'Hold jobs up to': '1' });
    await press(page, 'Change settings');
    await page.getByText('needs a unit, as in 1GiB').waitFor();
    await fill(page, { 'Hold jobs up to': '1GiB' });
    await finish(page, cluster, 'Change settings', way);
    await page.locator('main dd', { hasText: `1 in ${dead}` }).waitFor();
    await press(page, 'Resume…');
    await finish(page, cluster, 'Resume', way);
    await reaches(({ queue, figures }) => figures.lag === 1 && queue.hold_bytes === 2 ** 30 && !queue.is_paused);
  }
});

test('a retry takes the dead letters of its preview, and none that came later', async ({ cluster, open }) => {
  const [name, topic, dead] = [unique('retried'), await topicWith(cluster, 'first', 'second'), unique('dead')];
  // More partitions than one request covers.
  await cluster.api('POST', 'topics', { name: dead, partitions: 17, replication_factor: 1 });
  await cluster.api('POST', 'queues', { name, topics: [topic], configs: { 'errors.deadletterqueue.topic.name': dead } });
  await cluster.api('POST', `queues/${name}/take?wait=20s`);
  const reject = async (offset) => {
    await cluster.api('POST', `queues/${name}/job`, { action: 'reject', topic, partition: 0, offset });
    await until(async () => (await cluster.api('POST', `queues/${name}/retry?dry_run=true`, {})).retried === offset + 1, 'the dead letter');
  };
  await reject(0);
  const page = await open(href(['queues', name]));
  await press(page, 'Retry dead letters…');
  await press(page, 'Preview');
  await page.getByText('1 dead letter will be retried.').waitFor();
  await reject(1);
  await finish(page, cluster, 'Retry');
  const { sample } = await cluster.api('POST', `queues/${name}/retry?dry_run=true`, {});
  assert.deepEqual(sample.map(({ value }) => value), ['second']);
  await page.close();
  await cluster.api('DELETE', `queues/${name}?force=true`);
  await cluster.api('DELETE', `topics/${dead}`);
});

test('an unknown partition is not shown as empty', async ({ cluster, open }) => {
  const [name, topic] = [unique('unknown'), await topicWith(cluster)];
  await cluster.api('POST', 'queues', { name, topics: [topic] });
  const described = await cluster.api('GET', `queues/${name}`);
  Object.assign(described.figures, { lag: null, open: null, unknown_partitions: 1 });
  Object.assign(described.partitions[0], { leader: null, progress: null, error: 'the partition has no leader' });
  const page = await open('#/settings');
  await page.route(`**/api/v1/queues/${name}?*`, (route) => route.fulfill({ json: described }));
  await visit(page, href(['queues', name]));
  assert.deepEqual((await page.locator('main dd').allTextContents()).slice(0, 4), ['1 partition unknown', '–', '–', '–']);
  assert.equal(await page.getByText('Not known', { exact: true }).count(), 2);
  await page.locator('.cause', { hasText: 'The partition has no leader.' }).waitFor();
  await audit(page);
});
