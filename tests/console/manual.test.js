// The manual: its pages, links and search, and the ways to it from the other pages.

import assert from 'node:assert/strict';

import { parseAddress } from '../../web/console/src/kit/address.js';
import { FIRST_PAGE, manualHref, manualSearchHref } from '../../web/console/src/kit/manual.js';
import { PAGES } from '../../web/console/src/pages.js';
import { HOSTILE, audit, settled, test, unique, until, visit } from './support/harness.js';
import { startProxy } from './support/proxy.js';
import { tour } from './support/tour.js';

const title = (page, name) => page.getByRole('heading', { level: 1, name, exact: true }).waitFor();
const results = (page) => page.getByRole('list', { name: 'Results' }).getByRole('listitem');
const topOf = async (element) => Math.round((await element.boundingBox()).y);

async function fromManual(cluster, path) {
  const response = await fetch(`${cluster.url()}/ui/manual/${path}`);
  assert(response.ok, `the manual has no ${path}`);
  return response.json();
}

/** Waits until the heading has the focus, and stands at the top of the window. */
async function arrivedAt(page, name) {
  const heading = page.locator('article :focus').filter({ hasText: name });
  await until(async () => Math.abs(await topOf(heading)) < 50, `the heading ${name} at the top`);
}

test('Help on every other page leads to a page and a section that exist', async ({ cluster, open }) => {
  const topic = unique('helped');
  await cluster.api('POST', 'topics', { name: topic, partitions: 1 });
  const page = await open('#/topics');
  const help = page.locator('main header').getByRole('link', { name: 'Help', exact: true });
  const links = new Set();
  await tour(page, [['topics', topic]], async (view) => {
    assert.equal(await help.count(), view === '#/manual' ? 0 : 1, view);
    if (view !== '#/manual') links.add(await help.getAttribute('href'));
  });
  assert(links.size >= PAGES.length - 1, 'each page has a chapter of its own');

  for (const link of links) {
    const { path, query } = parseAddress(link);
    const { blocks } = await fromManual(cluster, `pages/${path.slice(1).join('/')}`);
    assert(!query.has('section') || blocks.some(({ anchor }) => anchor === query.get('section')), `${link} names no heading`);
  }

  await visit(page, `#/topics/${topic}`);
  await help.click();
  await title(page, 'Manual / The console');
  await arrivedAt(page, 'Records');
});

for (const [look, options] of Object.entries({ wide: {}, 'narrow and dark': { narrow: true, dark: true } })) {
  test(`links lead to their headings, and Back to where the reader was: ${look}`, async ({ cluster, open, t }) => {
    const page = await open('#/manual', { ...options, base: await startProxy(t, cluster.url()) });
    const article = page.locator('article');
    await article.getByRole('link', { name: 'The console', exact: true }).click();
    await title(page, 'Manual / The console');

    const toOtherPage = article.getByRole('link', { name: 'audit log' });
    await toOtherPage.evaluate((link) => link.scrollIntoView({ block: 'center' }));
    const before = await topOf(toOtherPage);
    await toOtherPage.click();
    await arrivedAt(page, 'Audit log');
    await page.reload();
    await arrivedAt(page, 'Audit log');
    await page.goBack();
    await until(async () => Math.abs(await topOf(toOtherPage) - before) <= 1, 'the place before the link');

    // The second click does not change the address.
    for (let click = 0; click < 2; click += 1) {
      await article.getByRole('link', { name: 'records', exact: true }).click();
      await arrivedAt(page, 'Records');
    }
  });
}

test('a heading keeps the focus if its text arrives before the first frame of the page', async ({ open }) => {
  const page = await open('#/manual');
  await page.locator('article').waitFor();
  await page.evaluate((address) => {
    const { promise: hasArrived, resolve } = Promise.withResolvers();
    const [nextFrame, read] = [requestAnimationFrame, Response.prototype.text];
    globalThis.requestAnimationFrame = (draw) => hasArrived.then(() => nextFrame(draw));
    Response.prototype.text = function text() {
      return read.call(this).finally(() => this.url.includes('/manual/pages/') && resolve());
    };
    location.hash = address;
  }, manualHref('operate/console', 'records'));
  await arrivedAt(page, 'Records');
});

test('the contents list the pages and the sections of the open one, and each page leads to the next', async ({ cluster, open }) => {
  const [start, second] = await fromManual(cluster, 'contents');
  const page = await open('#/topics');
  await page.getByRole('navigation', { name: 'Pages', exact: true }).getByRole('link', { name: 'Manual' }).click();
  const contents = page.getByRole('navigation', { name: 'Contents' });
  const isCurrent = (entry) => contents.locator('[aria-current]').getByText(entry.title, { exact: true }).waitFor();
  await contents.getByRole('link', { name: start.pages.at(-1).title, exact: true }).click();
  await isCurrent(start.pages.at(-1));
  await page.getByRole('link', { name: /^Next/ }).click();
  await isCurrent(second.pages[0]);

  const section = contents.locator('.sections a').first();
  await section.click();
  await arrivedAt(page, await section.textContent());
  await page.locator('.listing').first().getByRole('button', { name: 'Copy' }).click();
  const listing = await page.locator('.listing pre').first().textContent();
  await until(async () => await page.evaluate(() => navigator.clipboard.readText()) === listing, 'the copied text');
});

test('the search is used with the keyboard, and Back returns to its results', async ({ open }) => {
  const page = await open(manualHref('operate/console', 'groups'));
  const { keyboard } = page;
  await arrivedAt(page, 'Groups');
  await keyboard.press('/');
  await keyboard.insertText('outbox');
  await results(page).first().locator('mark').first().waitFor();
  await audit(page);
  const second = await results(page).nth(1).getByRole('link').getAttribute('href');
  for (const key of ['ArrowDown', 'ArrowDown', 'Enter']) await keyboard.press(key);
  await page.locator('article').waitFor();
  assert.equal(new URL(page.url()).hash, second);

  await page.goBack();
  await results(page).first().waitFor();
  const field = page.getByLabel('Search', { exact: true });
  assert.equal(await field.inputValue(), 'outbox');
  await field.fill('xqzzyq');
  await page.getByRole('heading', { name: 'Nothing found' }).waitFor();
  await field.fill('');
  await title(page, 'Manual / The console');
  assert(await field.evaluate((input) => input === document.activeElement), 'the empty field keeps the focus');
});

test('Ctrl-K offers to search the manual, but not in place of a topic that is still being looked up', async ({ cluster, open }) => {
  const topic = unique('outbox');
  await cluster.api('POST', 'topics', { name: topic, partitions: 1 });
  const page = await open('#/manual');
  const { keyboard } = page;
  await settled(page);
  let answer;
  const mayAnswer = new Promise((resolve) => (answer = resolve));
  await page.route(/\/topics\?match=/, (route) => mayAnswer.then(() => route.continue()));
  await keyboard.press('Control+k');
  await keyboard.insertText(topic);
  await keyboard.press('Enter');
  answer();
  await page.getByRole('option', { name: `${topic} Topic`, selected: true }).waitFor();

  await page.getByRole('combobox', { name: 'Page, topic or group' }).fill('undo a deletion');
  await page.getByText('No page, topic or group has such a name.').waitFor();
  await audit(page);
  await keyboard.press('Enter');
  await results(page).first().waitFor();
  assert.equal(new URL(page.url()).hash, manualSearchHref('undo a deletion'));
});

test('text stays text, and a file or picture that the broker lacks is named', async ({ open }) => {
  const page = await open('#/manual');
  const text = [{ kind: 'text', text: HOSTILE }];
  const blocks = [
    { kind: 'heading', level: 2, anchor: 'console', content: text },
    { kind: 'code', text: HOSTILE },
    { kind: 'table', head: [text], rows: [[text]] },
    { kind: 'quote', blocks: [{ kind: 'list', start: 3, items: [[{ kind: 'paragraph', content: text }]] }] },
    { kind: 'paragraph', content: [{ kind: 'picture', text: 'A chart' }] },
    { kind: 'paragraph', content: [{ kind: 'link', target: { kind: 'source', path: 'tests/bank' }, content: [{ kind: 'text', text: 'A test' }] }] },
  ];
  await page.route('**/manual/pages/start/install', (route) => route.fulfill({ json: { name: 'start/install', title: 'Odd', blocks } }));
  await visit(page, manualHref('start/install'));
  assert.deepEqual(await page.locator('article :is(h2, pre, th, td, p)').allTextContents(),
    [...Array(5).fill(HOSTILE), 'Picture: A chart', 'A test (tests/bank)']);
  assert.equal(await page.locator('article ol').getAttribute('start'), '3');
  assert.equal(await page.locator('body img').count(), 0);

  await visit(page, manualSearchHref(HOSTILE));
  assert.equal(await page.locator('body img, main [role=alert]').count(), 0);
});

test('an unknown page or section, and a search that fails, leave the manual usable', async ({ open }) => {
  const page = await open('#/manual');
  for (const view of ['#/manual/operate/nothing', '#/manual/../../../api/v1/session']) {
    await visit(page, view);
    await page.getByRole('heading', { name: 'The manual has no page at this address' }).waitFor();
  }
  await visit(page, manualHref('operate/console', 'nothing'));
  await title(page, 'Manual / The console');

  const field = page.getByLabel('Search', { exact: true });
  await field.fill('long '.repeat(200));
  await page.getByRole('alert').getByText('shorten it').waitFor();
  await field.fill('backup');
  await results(page).first().waitFor();
  // The browser has logged the refusal.
  page.problems.splice(0, Infinity, ...page.problems.filter((problem) => !problem.includes('status of 400')));
});

test('all pages fit a narrow screen, and all their links lead to a heading', { long: true, timeout: 600_000 }, async ({ cluster, open }) => {
  const names = (await fromManual(cluster, 'contents')).flatMap(({ pages }) => pages.map(({ name }) => name));
  const page = await open('#/manual', { narrow: true });
  const links = new Set();
  const places = new Set();
  for (const name of [FIRST_PAGE, ...names]) {
    await visit(page, manualHref(name));
    assert(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), `${name} scrolls sideways`);
    const hashes = (selector) => page.locator(selector).evaluateAll((found) => found.map((link) => link.hash));
    for (const place of [manualHref(name), ...await hashes('article [id] > a')]) places.add(place);
    for (const link of await hashes('article a[href^="#"]')) links.add(link);
  }
  assert.deepEqual([...links].filter((link) => !places.has(link)), []);
});
