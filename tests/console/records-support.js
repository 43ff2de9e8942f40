// What the tests of the record browser share: topics with records, and reading the list.

import assert from 'node:assert/strict';

import { unique, until } from './support/harness.js';

/** Creates a topic with these records, in the form of `produce --input json`. Returns its name. */
export async function topicWith(cluster, records, ...flags) {
  const topic = unique('records');
  await cluster.cli('topic', 'create', topic, ...flags);
  if (records.length > 0) await write(cluster, topic, records);
  return topic;
}

export function write(cluster, topic, records) {
  const input = records.map((record) => JSON.stringify({ partition: 0, ...record })).join('\n');
  return cluster.cli('produce', topic, '--input', 'json', '--keep-partitions', { input });
}

/** Returns the key, the value and the headers of each record of a topic. */
export async function stored(cluster, topic) {
  const lines = (await cluster.cli('consume', topic, '-e', '-o', 'json')).split('\n').filter(Boolean);
  return lines.map((line) => JSON.parse(line)).map(({ key, value, headers }) => ({ key, value, headers }));
}

/** Returns the texts of the cells of the rows that are drawn, from the column Partition on. */
export function rows(page) {
  return page.$$eval('.record-rows [role=row]', (all) => all.map((row) => [...row.children].slice(1).map((cell) => cell.textContent)));
}

/** Waits until `read` returns `expected`. */
export function becomes(read, expected) {
  return until(async () => assert.deepEqual(await read(), expected) ?? true, JSON.stringify(expected).slice(0, 200));
}

/** Waits until the list begins with these places, such as `0:17`. */
export function beginsWith(page, ...places) {
  return becomes(async () => (await rows(page)).slice(0, places.length).map((cells) => `${cells[0]}:${cells[1]}`), places);
}

export async function search(page, filter) {
  await page.getByRole('textbox', { name: 'Filter' }).fill(filter);
  await page.keyboard.press('Enter');
}

/** Chooses an item of a menu. */
export async function choose(page, menu, item) {
  await page.getByRole('button', { name: menu }).first().click();
  await page.locator('.panel:popover-open').getByText(item, { exact: true }).click();
}

/** Chooses an item of a menu, and returns what it has copied. */
export async function copied(page, menu, item) {
  await page.evaluate(() => navigator.clipboard.writeText(''));
  await choose(page, menu, item);
  return until(() => page.evaluate(() => navigator.clipboard.readText()), 'the clipboard');
}

/** Chooses an item of a menu, and returns the bytes that it has downloaded. */
export async function downloaded(page, menu, item) {
  const [download] = await Promise.all([page.waitForEvent('download'), choose(page, menu, item)]);
  return Buffer.concat(await (await download.createReadStream()).toArray());
}

export async function scrollTo(page, top) {
  await page.getByRole('grid').evaluate((grid, to) => (grid.scrollTop = to), top);
}
