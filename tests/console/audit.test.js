// The page Audit log.

import assert from 'node:assert/strict';

import { choose, rows, search } from './records-support.js';
import { test, unique, until } from './support/harness.js';

test('the audit log shows a denial in its columns, and only to those who may read it', async ({ cluster, open }) => {
  const user = await cluster.user(unique('eve'));
  const denied = await open('#/audit', { user });
  await denied.getByText(`flowstone acl allow ${user} read --topic __audit`).waitFor();
  await denied.close();

  const page = await open('#/audit?follow=true');
  await search(page, `value.principal = User:${user} and value.operation != Login`);
  const [first] = await until(async () => (await rows(page))[0]?.[2] === `User:${user}` && rows(page), 'the denial');
  assert.deepEqual(first.slice(3, 8), ['denied', '', 'Describe', 'topic __audit', '']);
  assert.equal(first[8], '127.0.0.1');
  await page.getByRole('columnheader', { name: 'Permission' }).waitFor();

  await search(page, `value.detail contains ${user}`);
  const detail = page.getByRole('gridcell').filter({ has: page.locator('mark') }).first();
  await until(() => detail.evaluate((cell) => cell.clientWidth > 200), 'room for the detail');

  await choose(page, 'Filtered events', 'Logins');
  await until(async () => new Set((await rows(page)).map((cells) => cells[5])).size === 1 && (await rows(page))[0][5] === 'Login', 'logins');
});

test('a refused change is listed as failed, and in words', async ({ cluster, open }) => {
  const topic = unique('twice');
  await cluster.cli('topic', 'create', topic);
  await assert.rejects(cluster.cli('topic', 'create', topic, '-c', 'retention.ms=1h'));
  const page = await open('#/audit?follow=true');
  await search(page, `value.resource contains ${topic} and value.outcome = failed`);
  const [row] = await until(async () => (await rows(page))[0]?.[4] === 'failed' && rows(page), 'the failed change');
  assert.match(row[7], new RegExp(`^create topic: name=${topic}, .*retention.ms=`));
});
