// The record browser: listing, seeking, searching, the panel, export and produce, also with hostile and large records.

import assert from 'node:assert/strict';

import {
  becomes, beginsWith, choose, copied, downloaded, rows, scrollTo, search, stored, topicWith, write,
} from './records-support.js';
import { audit, HOSTILE, HOSTILE_SHOWN, test, unique, until, visit } from './support/harness.js';

const START = Math.floor(Date.now() / 60_000 - 30) * 60_000;

let orders;

/** Returns a topic of 600 orders, one a second, in two partitions by turns. Order 100 is damaged, and three have failed. */
function ordersTopic(cluster) {
  const value = (n) => `{"id":7331451071417548${`${n}`.padStart(3, '0')},"status":"${n % 200 === 17 ? 'failed' : 'paid'}","total":${n}.50}`;
  return (orders ??= topicWith(cluster, Array.from({ length: 600 }, (_, n) => ({
    partition: n % 2,
    timestamp: START + n * 1000,
    key: `o-${n}`,
    value: n === 100 ? '{"id":' : value(n),
    headers: { source: 'checkout' },
  })), '-p', 2));
}

test('the list pages as it is scrolled, and seeks by order, partition, offset, time and group', async ({ cluster, open }) => {
  const topic = await ordersTopic(cluster);
  const page = await open(`#/topics/${topic}`);
  await becomes(async () => (await rows(page))[0], ['1', '299', 'o-599', '7331451071417548599', 'paid', '599.50']);
  await becomes(() => scrollTo(page, 1e6).then(async () => (await rows(page)).at(-1)[2]), 'o-0');
  assert.equal(await page.getByRole('grid').getAttribute('aria-rowcount'), '601');
  assert((await rows(page)).length < 60, 'only the rows in view are drawn');

  await page.getByLabel('Order').selectOption('Oldest first');
  await beginsWith(page, '0:0', '1:0', '0:1');
  await choose(page, 'All time', 'From an offset…');
  await page.getByLabel('Offset', { exact: true }).fill('123');
  await page.getByRole('dialog').getByLabel('Partition').selectOption('1');
  await page.getByRole('button', { name: 'Show', exact: true }).click();
  await beginsWith(page, '1:123', '1:124');
  await page.goBack();

  await choose(page, 'All time', 'Between two times…');
  await page.getByLabel('From, UTC').fill(new Date(START + 61_000).toISOString().slice(0, 19));
  await page.getByRole('button', { name: 'Show', exact: true }).click();
  await beginsWith(page, '1:30', '0:31');

  const group = unique('reader');
  await cluster.cli('group', 'seek', group, '--topic', topic, '--to', 298);
  await choose(page, /^From /, 'From a group’s position…');
  await page.getByLabel('Group', { exact: true }).fill(`${group}x`);
  await page.keyboard.press('Enter');
  await page.getByRole('alert').getByText('There is no group').waitFor();
  await page.getByLabel('Group', { exact: true }).fill(group);
  await page.keyboard.press('Enter');
  await becomes(async () => (await rows(page)).map((cells) => cells[2]), ['o-596', 'o-597', 'o-598', 'o-599']);
  await page.locator('.record-rows [role=row]').first().click();
  await page.getByRole('complementary').getByRole('link', { name: group }).waitFor();
  await visit(page, `#/topics/${topic}?record=0:297`);
  await page.getByRole('complementary').getByText('No group', { exact: true }).waitFor();
});

test('a search marks its matches, counts what it cannot decode, and shows a mistake where it is', async ({ cluster, open }) => {
  const topic = await ordersTopic(cluster);
  const page = await open(`#/topics/${topic}`);
  await search(page, 'key = 😀 and status = failed');
  assert.equal(await page.locator('.filter-mistake u').textContent(), 'status');
  await page.getByRole('alert').getByText('write value.status').waitFor();

  await search(page, 'paid');
  for (const found of [200, 400]) {
    await page.getByText(`${found} matches so far`).waitFor();
    await page.getByRole('button', { name: 'Continue' }).click();
  }
  await page.getByText('Searched 600 records').waitFor();
  assert.equal(await page.locator('.found').textContent(), '596 matches');

  await search(page, 'value.status = failed');
  await page.getByText('Searched 600 records').waitFor();
  await page.getByText('3 matches').waitFor();
  assert.deepEqual(await page.locator('.record-rows mark').allTextContents(), ['failed', 'failed', 'failed']);
  await becomes(() => page.locator('.bins .matched').count(), 3);

  const lines = (await downloaded(page, 'Export', 'All as JSON lines, oldest first')).toString().trim().split('\n');
  assert.deepEqual(lines.map((line) => JSON.parse(line).key), ['o-17', 'o-217', 'o-417']);
  assert.equal((await downloaded(page, 'Export', 'All as CSV')).toString().trim().split('\n').length, 4);
  const printed = await cluster.paste(await copied(page, 'Export', 'Copy flowstone command'));
  assert.deepEqual(printed.trim().split('\n'), lines);

  await page.getByRole('link', { name: '1 not decoded' }).click();
  await becomes(() => rows(page), [['0', '50', 'o-100', '{"id":']]);
  await page.goBack();
  await becomes(() => page.locator('.bins .matched').count(), 3);
  await page.locator('.bins .matched').first().click();
  await becomes(async () => (await rows(page)).map((cells) => cells[2]), ['o-17']);
  assert.match(page.url(), /from=%40.*&until=%40/);

  await page.getByRole('textbox', { name: 'Filter' }).fill('key = o-18');
  assert.equal(JSON.parse(await downloaded(page, 'Export', 'All as JSON lines, oldest first')).key, 'o-18');
});

test('Esc stops a search, and Continue finishes it', async ({ cluster, open }) => {
  const page = await open(`#/topics/${await ordersTopic(cluster)}`);
  await beginsWith(page, '1:299');
  // The first search gets no answer, as if it were a long one.
  await page.route(/filter=failed/, () => {}, { times: 1 });
  await search(page, 'failed');
  await page.getByRole('button', { name: 'Stop' }).waitFor();
  await Promise.all([page.waitForEvent('requestfailed', (request) => request.url().includes('filter=failed')), page.keyboard.press('Escape')]);
  await page.getByText('No match so far').waitFor();
  await page.getByRole('button', { name: 'Continue' }).click();
  await beginsWith(page, '1:208', '1:108', '1:8');
});

test('scrolling past 5 000 rows drops the first ones, and keeps those in view', { long: true }, async ({ cluster, open }) => {
  const topic = await topicWith(cluster, Array.from({ length: 5500 }, () => ({ value: 'x' })));
  const page = await open(`#/topics/${topic}?order=oldest`);
  const last = async () => Number((await rows(page)).at(-1)[1]);
  await until(() => scrollTo(page, 1e6).then(async () => await last() === 4999 || await last() > 5000), 'a full list', 120_000);
  await page.getByText('The list keeps the last 5,000').waitFor();
  const count = Number((await page.locator('.found').textContent()).replace(/\D/g, ''));
  assert(await last() < count - 100, 'the view has jumped to the end of the new page');
  await scrollTo(page, 0);
  await beginsWith(page, `0:${count - 5000}`);
});

test('keys select and open a record, and the address restores the whole view', async ({ cluster, open }) => {
  const topic = await ordersTopic(cluster);
  const page = await open(`#/topics/${topic}?filter=failed`);
  await beginsWith(page, '1:208', '1:108', '1:8');
  await choose(page, 'Columns', 'header.source');
  for (const key of ['Escape', 'ArrowDown', 'ArrowDown', 'Enter', 'ArrowDown']) await page.keyboard.press(key);
  const panel = page.getByRole('complementary');
  await panel.getByText('Partition 1, offset 8').waitFor();
  await page.reload();
  assert.equal(await panel.locator('pre').textContent(), '{\n  "id": 7331451071417548017,\n  "status": "failed",\n  "total": 17.50\n}');
  assert.equal(await panel.locator('mark').textContent(), 'failed');
  await becomes(async () => (await rows(page))[2]?.at(-1), 'checkout');
  await audit(page);

  await panel.getByRole('link', { name: 'Neighbours' }).click();
  await beginsWith(page, '1:0', '1:1');
  assert.match(await page.getByRole('row', { selected: true }).textContent(), /o-17/);
  await page.keyboard.press('Escape');
  await panel.waitFor({ state: 'detached' });
  await visit(page, `#/topics/${topic}?record=1:9999`);
  await panel.getByText('There is no record at this offset').waitFor();
});

test('hostile text stays text in the list, the panel and copied commands', async ({ cluster, open }) => {
  const record = { key: HOSTILE, value: JSON.stringify({ [HOSTILE]: HOSTILE }), headers: [{ key: HOSTILE, value: HOSTILE }] };
  const topic = await topicWith(cluster, [record]);
  const page = await open(`#/topics/${topic}?record=0:0`, { lateFrames: true });
  await becomes(() => rows(page), [['0', '0', HOSTILE_SHOWN, HOSTILE_SHOWN]]);
  assert.equal(await page.getByRole('complementary').locator('dd .m').last().textContent(), `${HOSTILE_SHOWN} ${HOSTILE_SHOWN}`);
  for (const form of ['Decoded', 'Text', 'Hex']) {
    await page.getByRole('button', { name: form, exact: true }).click();
    await page.getByRole('button', { name: form, pressed: true }).waitFor();
    const text = await page.locator('main').textContent();
    assert(!text.includes('\u202e') && !text.includes('\u001b'), form);
    assert.equal(await page.locator('main img').count(), 0);
  }
  assert.equal(await copied(page, 'Copy or download', 'Copy key'), HOSTILE);

  await page.getByRole('button', { name: 'Produce again' }).click();
  await cluster.paste(await page.locator('dialog .command pre').textContent());
  assert.deepEqual(await stored(cluster, topic), [record, record]);
  await page.keyboard.press('Escape');
  await visit(page, `#/topics/${topic}?filter=${encodeURIComponent(`key = '${HOSTILE.replaceAll("'", "''")}'`)}`);
  const printed = await cluster.paste(await copied(page, 'Export', 'Copy flowstone command'));
  assert.deepEqual(printed.trim().split('\n').map((line) => JSON.parse(line).key), [HOSTILE, HOSTILE]);
});

test('a value of 16 MiB shows its first 64 KiB, a binary one shows hex, and downloads are whole', { long: true }, async ({ cluster, open }) => {
  const large = `{"id":1,"text":"${'x'.repeat((16 << 20) - 2048)}"}`;
  const records = [{ value: large }, { value: { base64: 'AP88Yj4=' } }, { value: '['.repeat(30_000) + ']'.repeat(30_000) }, { value: null }];
  const topic = await topicWith(cluster, records, '-r', 1, '-c', 'max.message.bytes=16776192');
  const page = await open(`#/topics/${topic}?record=0:0&as=text`);
  const value = page.getByRole('complementary').locator('pre');
  await becomes(async () => (await value.textContent()).length, 64 << 10);
  await page.getByText('Only the first 64 KiB are shown').waitFor();
  assert((await downloaded(page, 'Copy or download', 'Download value')).equals(Buffer.from(large)));

  await visit(page, `#/topics/${topic}?record=0:2`);
  await until(async () => (await value.textContent()).startsWith('[\n  [\n    ['), 'the nested value');
  await visit(page, `#/topics/${topic}?record=0:3`);
  await page.getByText('this tombstone deletes its key').waitFor();
  await visit(page, `#/topics/${topic}?record=0:1`);
  await until(async () => /^0000 {2}00 ff 3c 62 3e +\.\.<b>$/.test(await value.textContent()), 'the hex');
  assert.deepEqual([...await downloaded(page, 'Copy or download', 'Download value')], [0, 255, 60, 98, 62]);
});

test('an empty topic shows a produced record, and producing it again keeps what was not edited', async ({ cluster, open }) => {
  const [topic, other] = await Promise.all([topicWith(cluster, []), topicWith(cluster, [])]);
  const page = await open(`#/topics/${topic}`);
  await page.getByText('No records yet').waitFor();
  await page.getByRole('button', { name: 'Produce…' }).click();
  const dialog = page.getByRole('dialog');
  await dialog.getByLabel('Value', { exact: true }).fill('{"n": 9007199254740993}');
  await dialog.getByLabel('Headers').fill('no value');
  await dialog.getByRole('button', { name: 'Produce' }).click();
  await dialog.getByText('Write name=value').waitFor();
  await dialog.getByLabel('Headers').fill('a=1');
  await audit(page);
  await dialog.getByRole('button', { name: 'Produce' }).click();
  await becomes(() => rows(page), [['0', '0', '9007199254740993']]);

  await page.locator('.record-rows [role=row]').click();
  await page.getByRole('button', { name: 'Produce again' }).click();
  await dialog.getByLabel('Topic').fill(other);
  await dialog.getByLabel('Key').fill('k');
  await dialog.getByRole('button', { name: 'Produce' }).click();
  await dialog.waitFor({ state: 'detached' });
  assert.deepEqual(await stored(cluster, other), [{ key: 'k', value: '{"n": 9007199254740993}', headers: [{ key: 'a', value: '1' }] }]);

  const lines = (n) => ({ key: `k\n${n}`, value: `v\r\n${n}`, headers: [{ key: ' h', value: ` h\n${n} ` }] });
  await write(cluster, other, [lines(1)]);
  await visit(page, `#/topics/${other}?record=0:1`);
  await page.getByRole('button', { name: 'Produce again' }).click();
  for (const label of ['Key', 'Value', 'Headers']) {
    const input = dialog.getByLabel(label, { exact: true });
    await input.fill((await input.inputValue()).replace('1', '2'));
  }
  await dialog.getByRole('button', { name: 'Produce' }).click();
  await dialog.waitFor({ state: 'detached' });
  assert.deepEqual((await stored(cluster, other)).at(-1), lines(2));
});

test('local times on both sides of a change of daylight saving have a label that fits both', async ({ cluster, open }) => {
  const timestamps = ['2026-01-15T12:00Z', '2026-07-15T12:00Z'].map(Date.parse);
  const topic = await topicWith(cluster, timestamps.map((timestamp) => ({ timestamp, value: 'x' })), '-c', 'retention.ms=-1');
  const page = await open(`#/topics/${topic}?record=0:1`, { timezoneId: 'Europe/Berlin' });
  await page.getByLabel('Time zone').selectOption('Local time');
  await page.getByRole('columnheader', { name: 'Time, Europe/Berlin' }).waitFor();
  await becomes(() => page.locator('.record-rows [role=row] > :first-child').allTextContents(), ['2026-07-15 14:00:00.000', '2026-01-15 13:00:00.000']);
  await page.getByRole('complementary').getByText('14:00:00.000 UTC+02:00').waitFor();
});

test('a user who may not read sees the command that allows it', async ({ cluster, open }) => {
  const topic = await ordersTopic(cluster);
  const user = await cluster.user(unique('ann'), ['describe', '--topic', topic]);
  const page = await open(`#/topics/${topic}`, { user });
  await page.getByRole('heading', { name: `User:${user} may not read topic ${topic}` }).waitFor();
  assert.equal(await page.getByRole('button', { name: 'Produce' }).getAttribute('aria-disabled'), 'true');
  await cluster.paste(await page.locator('.command pre').textContent());
  await page.getByRole('button', { name: 'Try again' }).click();
  await beginsWith(page, '1:299');
});

test('the history of a key comes from the key index', async ({ cluster, open }) => {
  const records = ['a b', 'other', 'a b', 'other', 'a b'].map((key, value) => ({ key, value }));
  const topic = await topicWith(cluster, records, '-c', 'flowstone.key.index=true', '-c', 'retention.ms=-1');
  const page = await open(`#/topics/${topic}/partitions`);
  await page.getByRole('table', { name: 'Key index' }).getByText('Ready').waitFor();
  await audit(page);
  await page.getByRole('link', { name: 'Records', exact: true }).click();
  await page.locator('.record-rows [role=row]').first().click();
  await page.getByRole('link', { name: 'Same key' }).click();
  await page.getByText('From the key index').waitFor();
  await beginsWith(page, '0:4', '0:2', '0:0');
});

test('with a partition down, the list has the others and says what is missing, until it returns', async ({ cluster, open }) => {
  const topic = await ordersTopic(cluster);
  const page = await open('#/topics');
  let isDown = true;
  const described = await page.evaluate(async (name) => (await fetch(`../api/v1/topics/${name}`)).json(), topic);
  Object.assign(described.partitions[1], { leader: null, error: 'no leader; see `flowstone cluster health`' });
  await page.route(`**/api/v1/topics/${topic}`, (route) => (isDown ? route.fulfill({ json: described }) : route.continue()));
  // A request that needs the partition waits for a leader.
  await page.route(`**/api/v1/topics/${topic}/{records,offsets}?*`, async (route) => {
    if (!isDown || new URL(route.request().url()).searchParams.get('partition') === '0') await route.continue();
  });
  await page.evaluate((name) => { location.hash = `#/topics/${name}`; }, topic);
  await beginsWith(page, '0:299', '0:298');
  const notice = page.getByText('The records of partition 1 are missing below.');
  await notice.waitFor();
  await page.locator('.timeline-plot .bins').waitFor();
  assert.equal(await page.locator('.cause code').textContent(), 'flowstone cluster health');
  isDown = false;
  await beginsWith(page, '1:299', '0:299');
  await notice.waitFor({ state: 'detached' });
});
