// Undo after a deletion, and the page Deleted.

import assert from 'node:assert/strict';

import { href } from '../../web/console/src/kit/address.js';
import { shown } from '../../web/console/src/kit/text.js';
import { becomes, beginsWith, choose, stored, topicWith } from './records-support.js';
import { WAYS, fill, finish, press } from './support/dialogs.js';
import { HOSTILE, HOSTILE_NAME, HOSTILE_SHOWN, audit, test, unique, until, visit } from './support/harness.js';

/** Makes the shared cluster keep what is deleted, until the test ends. */
async function keepDeleted(cluster, t) {
  const setWindow = (window) => cluster.api('PATCH', 'cluster/config', { set: { 'undelete.window': window } });
  await setWindow('1h');
  t.after(() => setWindow('0s'));
}

const rowsOf = (page, table, text) => page.getByRole('table', { name: table }).locator('tbody tr').filter({ hasText: text });
const values = async (cluster, topic) => (await stored(cluster, topic)).map(({ value }) => value);

async function deleteInDialog(page, cluster, name, verb) {
  await choose(page, 'Change', 'Delete…');
  await page.getByRole('dialog').getByText(/You can undo this until \d{4}-/).waitFor();
  await page.getByLabel('to confirm').fill(shown(name));
  await finish(page, cluster, verb);
}

test('Undo brings a topic back with its records, or asks for another name if the old one is taken', async ({ cluster, open, t }) => {
  await keepDeleted(cluster, t);
  const topic = await topicWith(cluster, [{ value: 'old' }]);
  const group = unique('reader');
  await cluster.api('POST', `groups/${group}/reset`, { to: 'end', topics: [topic] });
  const page = await open(`#/topics/${topic}`);
  await deleteInDialog(page, cluster, topic, 'Delete topic');
  await page.getByRole('heading', { name: 'Topics', exact: true }).waitFor();
  const list = new URL(page.url()).hash;
  await until(async () => (await cluster.api('GET', `groups/${group}`)).offsets.length === 0);
  await visit(page, href(['groups', group]));
  await page.getByRole('table', { name: 'Offsets in deleted topics' }).getByText(`${topic} / 0`).waitFor();
  await press(page, 'Delete…');
  await page.getByText(`So is its position in ${topic}, which Undo would bring back.`).waitFor();
  await visit(page, list);
  await page.getByText(`The topic ${topic} was deleted.`).waitFor();
  await audit(page);
  await press(page, 'Undo');
  await beginsWith(page, '0:0');

  await deleteInDialog(page, cluster, topic, 'Delete topic');
  await cluster.api('POST', 'topics', { name: topic });
  await press(page, 'Undo');
  await page.getByRole('alert').getByText('That name is taken.').waitFor();
  await press(page, 'Bring back…');
  await fill(page, { Name: `${topic}-old` });
  await finish(page, cluster, 'Bring back topic');
  await page.getByRole('heading', { name: `Topics / ${topic}-old` }).waitFor();
  assert.deepEqual([await values(cluster, `${topic}-old`), await values(cluster, topic)], [['old'], []]);
});

test('the page of a topic that a script has deleted offers Undo, but not to a user who may only see it', async ({ cluster, open, t }) => {
  await keepDeleted(cluster, t);
  const topic = await topicWith(cluster, [{ value: 'old' }]);
  const user = await cluster.user(unique('ann'), ['describe', '--topic', topic]);
  await cluster.cli('topic', 'delete', topic, '--yes');
  const viewer = await open('#/deleted', { user });
  for (const [change, operation] of [['Bring back', 'read'], ['Remove now', 'delete']]) {
    const title = await viewer.getByRole('button', { name: `${change} ${topic}` }).getAttribute('title');
    assert.equal(title, `User:${user} may not ${operation} topic ${topic}`);
  }
  assert.equal(await rowsOf(viewer, 'Deleted topics', '').count(), 1);

  const page = await open(`#/topics/${topic}`);
  await page.getByRole('heading', { name: 'No such topic' }).waitFor();
  await press(page, 'Undo');
  await beginsWith(page, '0:0');
});

test('of deleted topics with one name, each row brings back or removes its own, by button and by command', async ({ cluster, open, t }) => {
  await keepDeleted(cluster, t);
  const topic = unique('reused');
  for (const value of ['first', 'second', 'third', 'fourth']) {
    await cluster.api('POST', 'topics', { name: topic, partitions: 1 });
    await cluster.api('POST', `topics/${topic}/value`, value);
    await cluster.api('DELETE', `topics/${topic}`);
  }
  const list = href(['deleted'], { match: topic });
  const page = await open(list);
  const rows = rowsOf(page, 'Deleted topics', topic);
  await page.getByText('Kept for 1 h').waitFor();
  await becomes(() => rows.filter({ hasText: 'Whole' }).count(), 4);
  const [, , partitions, , , by, left] = await rows.first().getByRole('cell').allTextContents();
  assert.deepEqual([partitions, by], ['1', 'User:admin']);
  assert.match(left, /^(5\d min|1 h)/);
  await audit(page);

  await rows.last().getByRole('button', { name: 'Remove now' }).click();
  await page.getByRole('dialog').getByText('This cannot be undone.').waitFor();
  await page.getByLabel('to confirm').fill(topic);
  await finish(page, cluster, 'Remove for good');
  for (const [index, way] of WAYS.entries()) {
    await visit(page, list);
    await becomes(() => rows.count(), 3 - index);
    await rows.last().getByRole('button', { name: 'Bring back' }).click();
    await fill(page, { Name: `by-${way}.${topic}` });
    await finish(page, cluster, 'Bring back topic', way);
    assert.deepEqual(await values(cluster, `by-${way}.${topic}`), [['second', 'third'][index]]);
  }
});

test('a queue with a hostile name comes back by Undo and from the list, and is removed for good', async ({ cluster, open, t }) => {
  await keepDeleted(cluster, t);
  const name = unique(HOSTILE_NAME);
  const { queue_id: id } = await cluster.api('POST', 'queues', { name, topics: [await topicWith(cluster, [{ value: 'job' }])] });
  const page = await open(href(['queues', name]));
  const heading = page.getByRole('heading', { name: `Queues / ${shown(name)}` });
  const row = rowsOf(page, 'Deleted queues', shown(name));
  await deleteInDialog(page, cluster, name, 'Delete queue');
  await page.getByRole('heading', { name: 'Queues', exact: true }).waitFor();
  await page.getByText(`The queue ${shown(name)} was deleted.`).waitFor();
  await press(page, 'Undo');
  await heading.waitFor();

  await deleteInDialog(page, cluster, name, 'Delete queue');
  await page.getByRole('button', { name: 'Undo' }).waitFor();
  await visit(page, '#/deleted');
  await row.getByRole('button', { name: 'Bring back' }).click();
  await audit(page);
  assert.equal(await page.locator('body img').count(), 0);
  await finish(page, cluster, 'Bring back queue', 'command');
  const path = `queues/-?${new URLSearchParams({ name })}`;
  assert.equal((await until(() => cluster.api('GET', path))).queue.queue_id, id);

  await row.waitFor({ state: 'detached' });
  await cluster.api('DELETE', path);
  await row.getByRole('button', { name: 'Remove now' }).click();
  await page.getByLabel('to confirm').fill(shown(name));
  await finish(page, cluster, 'Remove for good');
  await row.waitFor({ state: 'detached' });
});

test('an incomplete topic that has missed an erasure is sent only with both boxes ticked, and its warnings stay', async ({ cluster, open, t }) => {
  await keepDeleted(cluster, t);
  const topic = await topicWith(cluster, [{ value: 'old' }]);
  await cluster.api('DELETE', `topics/${topic}`);
  const [kept] = (await cluster.api('GET', `deleted/topics?topic=${topic}`)).items;
  // Losing disks would spoil the shared cluster, so the answers are made up.
  const damaged = { ...kept, state: 'incomplete', detail: HOSTILE, incomplete_partitions: [0], missed_erasure_at_ms: kept.deleted_at_ms };
  const page = await open('#/topics');
  const sent = [];
  await page.route(/api\/v1\/deleted\/topics\?/, (route) => (
    route.fulfill({ json: { items: [damaged], total: 1, cursor: null, missing: [], window_ms: 3_600_000 } })));
  await page.route(/\/undelete$/, (route) => {
    sent.push(route.request().postDataJSON());
    return route.fulfill({ json: { name: topic, warnings: ['partition 0 has lost records'] } });
  });
  await visit(page, '#/deleted');
  await rowsOf(page, 'Deleted topics', 'Incomplete').filter({ hasText: 'Has missed an erasure' }).filter({ hasText: HOSTILE_SHOWN }).waitFor();
  await audit(page);

  await visit(page, `#/topics/${topic}`);
  await press(page, 'Bring back…');
  const dialog = page.getByRole('dialog');
  for (const box of ['Accept the loss', 'with the erased keys']) {
    await press(dialog, 'Bring back topic');
    await fill(page, { [box]: true });
  }
  await dialog.getByText(`--id ${kept.topic_id} --accept-loss --without-erasures`).waitFor();
  await audit(page);
  await press(dialog, 'Bring back topic');
  await dialog.getByText('Partition 0 has lost records.').waitFor();
  assert.deepEqual(sent, [{ id: kept.topic_id, accept_loss: true, without_erasures: true }]);
});
