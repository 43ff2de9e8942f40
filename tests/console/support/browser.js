// Chromium, and tabs of the console that note whatever must never happen.

import assert from 'node:assert/strict';
import { createRequire } from 'node:module';

import { PATIENCE_MS, until } from './until.js';

/** Loads one of the tools that `run` has installed. */
export const tool = createRequire(new URL('../../../target/console/', import.meta.url));

export const WIDE = { width: 1440, height: 900 };
export const NARROW = { width: 390, height: 844 };

/** How late a frame can be on a busy machine. A test then often acts or looks before the console has drawn. */
const FRAME_DELAY_MS = 120;

export function launch() {
  return tool('playwright-core').chromium.launch({
    executablePath: process.env.CHROMIUM,
    args: ['--disable-gpu', '--disable-quic', '--disable-background-networking', '--disable-component-update', '--disable-sync'],
  });
}

/**
 * Opens the console at `view`, such as `#/topics`, in a browser profile of its own. Returns Playwright's page, with
 * `problems`: the script errors, violations of the policy and requests to other hosts so far.
 *
 * Options: `user` (null: no login), `broker`, `base` (a URL in place of the broker's), `narrow`, `dark`, `lateFrames`,
 * `origins` (further ones that may be asked), and those of Playwright's `newContext`.
 */
export async function openTab(browser, cluster, view, options = {}) {
  const { user = 'admin', broker = 1, base = cluster.url(broker), narrow, dark, lateFrames, origins = [], ...rest } = options;
  const context = await browser.newContext({
    viewport: narrow ? NARROW : WIDE,
    colorScheme: dark ? 'dark' : 'light',
    permissions: ['clipboard-read', 'clipboard-write'],
    ...rest,
  });
  context.setDefaultTimeout(PATIENCE_MS);
  if (lateFrames || process.env.CONSOLE_LATE_FRAMES) await context.addInitScript(delayFrames, FRAME_DELAY_MS);
  const page = await context.newPage();
  if (user && cluster.password(user)) await logIn(page, base, user, cluster.password(user));

  const problems = (page.problems = []);
  const isOwn = (url) => url.startsWith(`${base}/`) || url.startsWith('blob:') || origins.includes(new URL(url).origin);
  page.on('pageerror', (error) => problems.push(`script error: ${error.stack}`));
  page.on('dialog', (dialog) => dialog.dismiss(problems.push(`a script opened a dialog: ${dialog.message()}`)));
  page.on('request', (request) => isOwn(request.url()) || problems.push(`foreign request: ${request.url()}`));
  // Chromium logs violations of the policy as errors. It also logs the API's refusals, which the pages handle.
  page.on('console', (message) => {
    const refused = message.text().startsWith('Failed to load resource') && !/\/ui\/./.test(message.location().url.split('#')[0]);
    if (message.type() === 'error' && !refused) problems.push(`logged: ${message.text()} (${message.location().url})`);
  });
  await page.goto(`${base}/ui/${view}`);
  return page;
}

/** Runs in the tab. Delays what Chromium does before a frame: the callbacks, and the event of a closed dialog. */
function delayFrames(delayMs) {
  const beforeFrame = requestAnimationFrame.bind(window);
  const callbacks = [];
  window.requestAnimationFrame = (callback) => {
    if (callbacks.push(callback) > 1) return;
    setTimeout(() => callbacks.splice(0).forEach((due) => beforeFrame(due)), delayMs);
  };
  addEventListener('close', (event) => {
    if (!event.isTrusted) return;
    event.stopImmediatePropagation();
    requestAnimationFrame(() => event.target.dispatchEvent(new Event('close')));
  }, { capture: true });
}

async function logIn(page, base, user, password) {
  await page.goto(`${base}/ui/icon.svg`);
  // A user that was just created reaches the other brokers a moment later.
  await until(() => page.evaluate(
    async (body) => (await fetch('../api/v1/session', { method: 'POST', headers: { 'content-type': 'application/json' }, body })).ok,
    JSON.stringify({ user, password }),
  ), `the login of ${user}`);
}

/** Shows another view in the same tab, and waits until it has loaded. */
export async function visit(page, view) {
  await page.evaluate((hash) => new Promise((resolve) => {
    if (location.hash === hash) resolve();
    addEventListener('hashchange', () => requestAnimationFrame(resolve), { once: true });
    location.hash = hash;
  }), view);
  await settled(page);
}

/** Waits until the page has a title, and nothing on it is loading. */
export async function settled(page) {
  await page.locator('main:has(h1):not(:has(.loading))').waitFor();
}

/** Fails if axe-core finds anything in the page as it is now, or if the page scrolls sideways. */
export async function audit(page) {
  if (!await page.evaluate(() => 'axe' in window)) await page.evaluate(tool('axe-core').source);
  const found = await page.evaluate(async () => {
    const { violations } = await window.axe.run({ resultTypes: ['violations'], preload: false });
    const findings = violations.map(({ id, nodes }) => `${id}: ${nodes[0].html.slice(0, 200)}\n${nodes[0].failureSummary}`);
    for (const element of [document.documentElement, ...document.querySelectorAll('main, dialog[open]')]) {
      if (element.scrollWidth > element.clientWidth) findings.push(`${element.localName} scrolls sideways`);
    }
    return findings;
  });
  assert.deepEqual(found, [], `at ${new URL(page.url()).hash}:\n${found.join('\n')}`);
}

export function screenshot(page, path, options) {
  // To hide the caret, Playwright adds a style sheet, which the policy forbids.
  return page.screenshot({ path, caret: 'initial', ...options });
}
