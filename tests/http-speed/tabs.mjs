// Keeps Chromium open, and answers each line of its input with one line.
//
//   [URL, VIEW, SELECTOR]   opens the view with an empty cache; prints the milliseconds until SELECTOR is drawn
//   []                      closes the tabs; prints 0

import assert from 'node:assert/strict';
import { createInterface } from 'node:readline';

import { launch, openTab } from '../console/support/browser.js';
import { PATIENCE_MS } from '../console/support/until.js';

function timeUntilDrawn([selector, patience]) {
  return new Promise((resolve, reject) => {
    const look = () => {
      // The frame that is beginning draws it, and the timer runs after that frame.
      if (document.querySelector(selector)) setTimeout(() => resolve(performance.now()));
      else if (performance.now() > patience) reject(new Error(`the page does not show ${selector}`));
      else requestAnimationFrame(look);
    };
    requestAnimationFrame(look);
  });
}

const browser = await launch();
const pages = [];
for await (const line of createInterface({ input: process.stdin })) {
  const [base, view, selector] = JSON.parse(line);
  if (base) {
    pages.push(await openTab(browser, null, view, { base, user: null }));
    console.log(await pages.at(-1).evaluate(timeUntilDrawn, [selector, PATIENCE_MS]));
  } else {
    assert.deepEqual(pages.flatMap((page) => page.problems), []);
    await Promise.all(pages.splice(0).map((page) => page.context().close()));
    console.log(0);
  }
}
await browser.close();
