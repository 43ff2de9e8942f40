// Visits every page of the console, and every tab of each.

import { href } from '../../../web/console/src/kit/address.js';
import { PAGES } from '../../../web/console/src/pages.js';
import { visit } from './browser.js';

/**
 * Shows each page of the navigation, then each of `more`, and calls `look(view)` while a view is shown.
 * An element of `more` is the segments of an address, such as `['groups', 'billing']`.
 */
export async function tour(page, more, look) {
  const views = new Set([...PAGES.map(({ name }) => [name]), ...more].map((path) => href(path)));
  for (const view of views) {
    await visit(page, view);
    await look(view);
    const others = page.locator('main .tabs a:not([aria-current])');
    for (const tab of await others.evaluateAll((links) => links.map((link) => link.hash))) views.add(tab);
  }
}
