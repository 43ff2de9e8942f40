// The frame in the browser: login, keys, navigation, polling, and the module that updates the document.

import assert from 'node:assert/strict';

import { href } from '../../web/console/src/kit/address.js';
import { PAGES } from '../../web/console/src/pages.js';
import { HOSTILE_NAME, audit, settled, test, unique, until, visit } from './support/harness.js';
import { fillWithHostileNames } from './support/hostile.js';

const title = (page, name) => page.getByRole('heading', { level: 1, name }).waitFor();
const focused = (page) => page.evaluate(() => document.activeElement.textContent);

test('a login leads to the view that was asked for, and a logout to the form', async ({ cluster, open }) => {
  const page = await open('#/groups?match=abc', { user: null });
  await title(page, 'Log in');
  await page.keyboard.type('admin');
  await page.keyboard.press('Tab');
  await page.keyboard.type('wrong\n');
  await page.getByRole('alert').waitFor();
  await audit(page);
  await page.keyboard.type(`${cluster.password('admin')}\n`);
  await title(page, 'Groups');
  assert.equal(await page.getByLabel('Filter').inputValue(), 'abc');
  assert.equal(await page.evaluate(() => document.cookie + JSON.stringify([localStorage, sessionStorage])), '[{},{}]');

  await page.getByRole('button', { name: 'Log out' }).click();
  await title(page, 'Log in');
  assert.equal(await page.evaluate(async () => (await fetch('../api/v1/topics')).status), 401);
  await page.close();
});

test('the keyboard alone reaches every page, filters a list and opens a row', async ({ cluster, open }) => {
  const stem = unique('keys');
  for (const name of [`${stem}.a`, `${stem}.b`]) await cluster.api('POST', 'topics', { name, partitions: 1 });
  const page = await open('#/nowhere');
  const { keyboard } = page;
  await title(page, 'No such page');
  for (const entry of PAGES) {
    await keyboard.press('Control+k');
    await keyboard.insertText(entry.title);
    await keyboard.press('Enter');
    await title(page, entry.title);
    await settled(page);
    await keyboard.press('Tab');
    assert(await page.evaluate(() => !document.activeElement.closest('nav.side')), `Tab begins in the page ${entry.title}`);
  }

  await visit(page, '#/topics');
  await keyboard.press('/');
  await keyboard.type(`${stem}.`);
  await until(async () => page.url().includes(stem) && await page.locator('a.open').count() === 2);
  for (const key of ['ArrowDown', 'ArrowDown', 'ArrowUp', 'ArrowDown']) await keyboard.press(key);
  assert.equal(await focused(page), `${stem}.b`);
  await keyboard.press('Enter');
  await title(page, `Topics / ${stem}.b`);
  await page.goBack();
  await title(page, /^Topics$/);
  assert.equal(await page.getByLabel('Filter').inputValue(), `${stem}.`);

  await keyboard.press('?');
  await page.getByRole('dialog', { name: 'Keys' }).waitFor();
  await audit(page);
  await keyboard.press('Escape');
  await page.getByRole('dialog').waitFor({ state: 'detached' });

  await keyboard.press('Control+k');
  await keyboard.type(`${stem}.`);
  await page.getByRole('option', { name: `${stem}.b` }).waitFor();
  await audit(page);
  await keyboard.press('ArrowDown');
  await keyboard.press('Enter');
  await title(page, `Topics / ${stem}.b`);
  await page.close();
});

test('the narrow menu opens a page, and the chosen colours outlast a reload', async ({ open }) => {
  const page = await open('#/topics', { narrow: true });
  const background = () => page.evaluate(() => getComputedStyle(document.body).backgroundColor);
  await page.getByRole('button', { name: 'Menu' }).click();
  assert.equal(await background(), 'rgb(246, 245, 242)');
  await page.getByLabel('Colours').selectOption('dark');
  await audit(page);
  await page.getByRole('link', { name: 'Users' }).click();
  await title(page, 'Users');
  await page.getByRole('link', { name: 'Brokers' }).waitFor({ state: 'hidden' });
  await page.reload();
  await title(page, 'Users');
  assert.equal(await background(), 'rgb(20, 21, 20)');
  await page.close();
});

test('the command of a denied page is copied without a secure context, and allows the page', { long: true }, async ({ cluster, open }) => {
  await fillWithHostileNames(cluster);
  const page = await open(href(['groups', HOSTILE_NAME]), { user: await cluster.user(unique('denied')) });
  await page.evaluate(() => {
    window.realClipboard = navigator.clipboard;
    Object.defineProperty(navigator, 'clipboard', { value: undefined });
  });
  await page.getByRole('button', { name: 'Copy command' }).click();
  await page.getByRole('status').getByText('Copied').waitFor();
  await cluster.paste(await page.evaluate(() => window.realClipboard.readText()));
  await page.getByText('may not see group').waitFor({ state: 'detached' });

  await visit(page, '#/groups/*');
  await page.getByText('may not see group *').waitFor();
  assert.equal(await page.locator('.command').count(), 0);
  await page.close();
});

test('polls repeat, pause while the tab is hidden, and end with their page', async ({ open }) => {
  const page = await open('#/nowhere');
  await settled(page);
  await page.clock.install();
  await page.evaluate(() => {
    const realFetch = window.fetch;
    window.asked = 0;
    window.fetch = (url, options) => {
      if (url.includes('/api/v1/users')) window.asked += 1;
      return realFetch(url, options);
    };
  });
  const setHidden = (value) => page.evaluate((hidden) => {
    Object.defineProperty(document, 'hidden', { value: hidden, configurable: true });
    document.dispatchEvent(new Event('visibilitychange'));
  }, value);
  const askedWithin = async (milliseconds) => {
    await page.evaluate(() => (window.asked = 0));
    await page.clock.fastForward(milliseconds);
    return page.evaluate(() => window.asked);
  };
  await visit(page, '#/users');
  await until(() => askedWithin(5000));
  await setHidden(true);
  for (let round = 0; round < 5; round += 1) assert.equal(await askedWithin(6000), 0);
  await setHidden(false);
  assert.equal(await page.evaluate(() => window.asked), 1);
  await visit(page, '#/nowhere');
  for (let round = 0; round < 5; round += 1) assert.equal(await askedWithin(6000), 0);
  await page.close();
});

test('a redraw gives what a first draw gives, and keeps elements, focus and typed text', async ({ open }) => {
  const page = await open('#/nowhere');
  // The page takes the focus when it first appears.
  await settled(page);
  const differences = await page.evaluate(async () => {
    const { h, mount, redraw } = await import(new URL('kit/dom.js', document.baseURI));
    let seed = 7;
    const below = (limit) => (seed = seed * 16807 % 2147483647) % limit;
    const describe = () => [
      below(2) > 0 && h('p', 'notice'),
      h('ul', { class: below(2) > 0 && 'odd', title: [null, 'a', 'b'][below(3)] },
        [0, 1, 2, 3, 4, 5].filter((key) => key === 0 || below(3)).map((key) => [below(100), key]).sort(([a], [b]) => a - b)
          .map(([, key]) => h('li', { key }, below(2) ? below(3) : [h('b', key), null, 'x'], key === 0 && h('input')))),
    ];
    let view = describe();
    const parent = document.body.appendChild(document.createElement('div'));
    mount(parent, () => view);
    const input = Object.assign(parent.querySelector('input'), { value: 'typed' });
    input.focus();
    input.setSelectionRange(1, 3);
    const found = [];
    for (let round = 0; round < 40; round += 1) {
      view = describe();
      redraw();
      await new Promise(requestAnimationFrame);
      const fresh = document.createElement('div');
      mount(fresh, () => view)();
      if (!fresh.isEqualNode(parent)) found.push(`${parent.innerHTML} is not ${fresh.innerHTML}`);
      const selected = input.value.slice(input.selectionStart, input.selectionEnd);
      if (document.activeElement !== input || selected !== 'yp') found.push(`round ${round} lost the focus or the selection`);
    }
    return found;
  });
  assert.deepEqual(differences, []);
  await page.close();
});

test('a change runs once, with the plan of the present values, and only after its name is typed', async ({ open }) => {
  const page = await open('#/nowhere');
  await settled(page);
  await page.evaluate(async () => {
    const [{ change }, { field }] = await Promise.all(['dialog', 'fields'].map((name) => import(new URL(`kit/${name}.js`, document.baseURI))));
    window.ran = [];
    change({
      title: 'Trim',
      verb: 'Trim now',
      confirm: 'orders',
      fields: () => field('Offset', 'offset', { value: '1' }),
      command: ({ offset }) => `trim ${offset}`,
      plan: async ({ offset }) => `up to ${offset}`,
      showPlan: (plan) => plan,
      run: (_, plan) => new Promise((resolve) => (window.ran.push(plan), (window.finish = resolve))),
    });
  });
  const submitTwice = () => page.locator('dialog form').evaluate((form) => [form.requestSubmit(), form.requestSubmit(), window.ran][2]);
  await page.getByText('trim 1').waitFor();
  await page.getByRole('button', { name: 'Preview' }).click();
  await page.getByText('up to 1').waitFor();
  await page.getByLabel('to confirm').fill('order');
  assert.deepEqual(await submitTwice(), []);
  await page.getByLabel('to confirm').fill('orders');
  await page.getByLabel('Offset').fill('2');
  await page.getByRole('button', { name: 'Preview' }).click();
  await page.getByText('up to 2').waitFor();
  assert.deepEqual(await submitTwice(), ['up to 2']);
  await page.evaluate(() => window.finish());
  await page.getByRole('dialog').waitFor({ state: 'detached' });
  await page.close();
});

test('a violation of the policy, a script error and an inaccessible element fail a test', async ({ open }) => {
  const page = await open('#/nowhere');
  await settled(page);
  await page.evaluate(() => {
    document.querySelector('main').append(document.createElement('button'));
    document.body.setAttribute('style', 'color: red');
    setTimeout(() => document.body.insertAdjacentHTML('beforeend', '<b>text</b>'));
  });
  await assert.rejects(audit(page), /button-name/);
  await until(() => [/logged: .*inline style/, /script error: .*TrustedHTML/].every((kind) => page.problems.some((text) => kind.test(text))));
  await page.close();
  page.problems.length = 0;
});
