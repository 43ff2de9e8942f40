// Declares the console's tests, and gives them one cluster and one browser.

import assert from 'node:assert/strict';
import { mkdirSync } from 'node:fs';
import { after, test as nodeTest } from 'node:test';
import { fileURLToPath } from 'node:url';

import { audit, launch, openTab, screenshot } from './browser.js';
import { Cluster } from './cluster.js';

export { audit, screenshot, settled, visit } from './browser.js';
export { until } from './until.js';

/** Whether the slow tests run too. */
export const LONG = Boolean(process.env.CONSOLE_LONG);

/** A name with HTML, quotes, a command substitution, a slash, a direction override and control characters. */
export const HOSTILE = '<img src=x onerror=alert(1)>\'"$(id) a/b?#%\u202egnp\u001b[2J';
/** The same without control characters, which the names of groups, transactions and ACLs may not have. */
export const HOSTILE_NAME = HOSTILE.replace('\u001b', '');
/** How the console must show `HOSTILE`. */
export const HOSTILE_SHOWN = '<img src=x onerror=alert(1)>\'"$(id) a/b?#%\\u202egnp\\u001b[2J';

const FAILURES = fileURLToPath(new URL('../../../target/console/failures/', import.meta.url));

const declared = [];
let currentFile;
let shared;
let names = 0;

/** Returns a name that no other test uses. */
export function unique(stem) {
  names += 1;
  return `${stem}-${names}`;
}

/** Declares a test that needs neither cluster nor browser. */
export function unit(title, run) {
  declared.push({ file: currentFile, title, run });
}

/**
 * Declares a test in the browser: `test(title, [{ long, timeout }], async ({ cluster, open, t }) => ...)`.
 *
 * `cluster` is the shared `dev -n 3 --secure`. `open(view, options)` is `openTab`; the option `cluster` names another
 * cluster. When the test ends, each tab that is still open is audited, and no tab may have had a problem.
 */
export function test(title, ...rest) {
  const body = rest.pop();
  const [{ long, timeout = 180_000 } = {}] = rest;
  const skip = !process.env.CHROMIUM ? 'no Chromium' : long && !LONG && 'only with --long';
  declared.push({ file: currentFile, title, options: { skip, timeout }, run: (t) => inBrowser(t, body) });
}

/** Notes the tests that `load` declares as those of `file`. */
export async function collect(file, load) {
  currentFile = file;
  await load();
}

/** Runs the tests whose file's name begins with one of `words`, or else whose title contains it; without words, all. */
export function runCollected(words) {
  const matchers = words.map((word) => (declared.some(({ file }) => file.startsWith(word))
    ? ({ file }) => file.startsWith(word)
    : ({ title }) => title.includes(word)));
  const chosen = declared.filter((entry) => words.length === 0 || matchers.some((matches) => matches(entry)));
  assert(chosen.length > 0, `no test is named ${words.join(' or ')}`);
  after(async () => {
    const [cluster, browser] = await Promise.allSettled(shared ?? []);
    await Promise.all([browser?.value?.close(), cluster?.value?.stop()]);
  });
  for (const { file, title, options, run } of chosen) nodeTest(`${file.replace('.test.js', '')}: ${title}`, options, run);
}

async function inBrowser(t, body) {
  shared ??= [Cluster.start('-n', '3', '--secure'), launch()];
  const [cluster, browser] = await Promise.all(shared);
  const pages = [];
  const open = async (view, { cluster: other = cluster, ...options } = {}) => {
    pages.push(await openTab(browser, other, view, options));
    return pages.at(-1);
  };
  try {
    await body({ cluster, open, t });
    for (const page of pages.filter((tab) => !tab.isClosed())) await audit(page);
    assert.deepEqual(pages.flatMap((page) => page.problems), []);
  } catch (error) {
    await explain(t, pages);
    throw error;
  } finally {
    await Promise.all(browser.contexts().map((context) => context.close()));
  }
}

/** Prints the tabs' problems, which often are the cause of a timeout, and saves their pictures. */
async function explain(t, pages) {
  mkdirSync(FAILURES, { recursive: true });
  for (const [index, page] of pages.entries()) {
    for (const problem of new Set(page.problems)) t.diagnostic(problem);
    const path = `${FAILURES}${t.name.replace(/\W+/g, '-').slice(0, 80)}-${index}.png`;
    await screenshot(page, path).then(() => t.diagnostic(`the tab at the failure: ${path}`), () => {});
  }
}
