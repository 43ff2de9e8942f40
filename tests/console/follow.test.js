// Following a topic: pauses, lost connections, and the memory of a tab that follows for long.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { connect, createServer } from 'node:net';
import { setTimeout as sleep } from 'node:timers/promises';

import { becomes, beginsWith, rows, scrollTo, topicWith, write } from './records-support.js';
import { test, until } from './support/harness.js';

/** How long the long test follows. The list is full after 25 seconds. */
const FOLLOW_SECONDS = Number(process.env.CONSOLE_FOLLOW_SECONDS ?? 600);

const some = (length) => Array.from({ length }, () => ({ value: 'x' }));

/** Starts a proxy in front of a broker. It counts the open streams, and can cut all connections. */
async function proxy(cluster, t) {
  const [sockets, streams] = [new Set(), new Set()];
  const { hostname, port } = new URL(cluster.url());
  const server = createServer((near) => {
    const far = connect(port, hostname);
    sockets.add(near);
    near.pipe(far).pipe(near);
    near.on('data', (request) => (request.includes('text/event-stream') && request.includes('rate=') ? streams.add(near) : null));
    near.on('close', () => [sockets.delete(near), streams.delete(near), far.destroy()]).on('error', () => {});
    far.on('close', () => near.destroy()).on('error', () => {});
  }).listen(0, '127.0.0.1');
  await once(server, 'listening');
  const cut = () => sockets.forEach((socket) => socket.destroy());
  t.after(() => cut(server.close()));
  return { base: `http://127.0.0.1:${server.address().port}`, streams: () => streams.size, cut };
}

function setHidden(page, value) {
  return page.evaluate((hidden) => {
    Object.defineProperty(document, 'hidden', { value: hidden, configurable: true });
    document.dispatchEvent(new Event('visibilitychange'));
  }, value);
}

test('following has one stream, none while paused or hidden, and misses and repeats nothing', async ({ cluster, open, t }) => {
  const topic = await topicWith(cluster, some(60));
  const { base, streams, cut } = await proxy(cluster, t);
  const page = await open(`#/topics/${topic}`, { base });
  let written = 60;
  const add = () => write(cluster, topic, some(3), (written += 3));
  const isCurrent = async () => {
    await beginsWith(page, ...[1, 2, 3, 4].map((back) => `0:${written - back}`));
    assert.equal(await page.getByRole('grid').getAttribute('aria-rowcount'), `${written + 1}`);
    await becomes(streams, 1);
  };
  await beginsWith(page, '0:59');
  await add();
  await page.getByRole('button', { name: 'Follow' }).click();
  await isCurrent();

  await scrollTo(page, 100);
  await becomes(streams, 0);
  await add();
  await page.getByRole('button', { name: 'Resume' }).click();
  await isCurrent();

  await setHidden(page, true);
  await becomes(streams, 0);
  await add();
  await setHidden(page, false);
  await isCurrent();

  cut();
  await add();
  await isCurrent();

  await page.getByRole('link', { name: 'Partitions' }).click();
  await becomes(streams, 0);
});

test('a stream ends with the denial when its ACL is removed', async ({ cluster, open }) => {
  const topic = await topicWith(cluster, some(1));
  const user = await cluster.user(`${topic}-reader`, ['read', '--topic', topic], ['describe', '--topic', topic]);
  const page = await open(`#/topics/${topic}?follow=true`, { user });
  await beginsWith(page, '0:0');
  await cluster.cli('acl', 'delete', user, 'read', '--topic', topic);
  await page.getByRole('heading', { name: `User:${user} may not read topic ${topic}` }).waitFor();
});

test('a denied topic shows its records when the permission arrives', { long: true }, async ({ cluster, open }) => {
  const topic = await topicWith(cluster, some(1));
  const user = await cluster.user(`${topic}-reader`);
  const page = await open(`#/topics/${topic}`, { user });
  await page.getByRole('heading', { name: `User:${user} may not read topic ${topic}` }).waitFor();
  await cluster.cli('acl', 'allow', user, 'read', '--topic', topic);
  await beginsWith(page, '0:0');
});

test('a tab that follows a busy topic does not grow', { long: true, timeout: (FOLLOW_SECONDS + 180) * 1000 }, async ({ cluster, open, t }) => {
  const topic = await topicWith(cluster, [], '-p', 3);
  const page = await open(`#/topics/${topic}?follow=true`);
  const tab = await page.context().newCDPSession(page);
  let written = 0;
  /** Writes up to 1 000 records a second until `isDone`. */
  const load = async (isDone) => {
    while (!await isDone()) {
      const records = Array.from({ length: 100 }, () => ({ key: `o-${++written}`, value: { id: written, note: 'x'.repeat(500) } }));
      await Promise.all([cluster.api('POST', `topics/${topic}/records`, { records }), sleep(100)]);
    }
  };
  /** Waits for a last record first: rows that are replaced during the measurement would count twice. */
  const measure = async () => {
    const key = `last-${written}`;
    await until(async () => {
      await cluster.api('POST', `topics/${topic}/records`, { records: [{ key, value: { id: 0, note: '' } }] });
      await sleep(1500);
      return (await rows(page))[0][2] === key;
    }, 'the last record');
    await tab.send('HeapProfiler.collectGarbage');
    const [{ usedSize: heap }, { nodes, jsEventListeners: listeners }] = await Promise.all([tab.send('Runtime.getHeapUsage'), tab.send('Memory.getDOMCounters')]);
    return { heap, nodes, listeners };
  };
  const listed = () => page.evaluate(() => document.querySelector('[role=grid]')?.ariaRowCount);

  await load(async () => await listed() === '5001');
  const before = await measure();
  const end = Date.now() + FOLLOW_SECONDS * 1000;
  await load(() => Date.now() > end);
  const after = await measure();
  t.diagnostic(`${written} records; with a full list ${JSON.stringify(before)}; ${FOLLOW_SECONDS} s later ${JSON.stringify(after)}`);
  assert.equal(await listed(), '5001');
  assert(after.heap < before.heap + 1_500_000, 'the heap has grown');
  assert(after.nodes < before.nodes + 200 && after.listeners < before.listeners + 20, 'the document has grown');
});
