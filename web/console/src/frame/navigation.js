// The list of pages with their counts of problems, and the user's name. On narrow screens it is a menu.

import { href } from '../kit/address.js';
import { h } from '../kit/dom.js';
import { clusterMark, flag } from '../kit/layout.js';
import { Polled } from '../kit/poll.js';
import { session, userName } from '../kit/session.js';
import { shown } from '../kit/text.js';
import { PAGES } from '../pages.js';
import { logo, switches } from './appearance.js';
import { showKeys } from './keys.js';
import { openPalette } from './palette.js';

/** @import { Level } from '../kit/layout.js' */
/** @import { Access } from './access.js' */
/** @typedef {Record<string, { level: Level, count: number } | undefined>} Problems By the name of the page that shows them. */

const PROBLEMS_EVERY_MS = 10_000;
/** The first page loads alone: in a large cluster, asking for the problems at the same time would delay its data. */
const firstPageHasLoaded = new Promise((resolve) => setTimeout(resolve, 1500));

/** @type {WeakMap<AbortSignal, Polled<Problems>>} One poll for each login. */
const polls = new WeakMap();
let menuIsOpen = false;
addEventListener('hashchange', () => (menuIsOpen = false));

/** @param {string} current The name of the page that is shown. @param {Access} access */
export function navigation(current, access) {
  const problems = problemsOf(access.signal);
  const levels = Object.values(problems).flatMap((problem) => (problem?.count ? [problem.level] : []));
  return h('nav.side', {
    'aria-label': 'Pages',
    class: menuIsOpen && 'is-open',
    onkeydown: (event) => {
      if (event.key !== 'Escape' || !menuIsOpen) return;
      menuIsOpen = false;
      /** @type {HTMLElement | null} */ (document.querySelector('.side .narrow'))?.focus();
    },
  },
  h('a.brand', { href: href([]), 'aria-label': 'Flowstone' }, logo(), h('b.wide', 'Flowstone')),
  clusterMark(),
  h('button.goto', { onclick: openPalette }, 'Go to…', h('kbd.end', { 'aria-hidden': true }, 'Ctrl K')),
  h('button.narrow', { 'aria-expanded': menuIsOpen, onclick: () => (menuIsOpen = !menuIsOpen) },
    'Menu', levels.length > 0 && flag(levels.includes('bad') ? 'bad' : 'warn')),
  h('div.links', { onclick: () => (menuIsOpen = false) }, PAGES.map(({ name, title, section }, index) => {
    const problem = problems[name];
    return [
      section !== PAGES[index - 1]?.section && h('small', section),
      h('a', { href: href([name]), 'aria-current': name === current ? 'page' : undefined },
        title, problem && problem.count > 0 && h('span.end', flag(problem.level, problem.count))),
    ];
  })),
  who(access));
}

/** @param {AbortSignal} login @returns {Problems} */
function problemsOf(login) {
  const polled = polls.get(login) ?? new Polled(async (signal) => {
    // A module whose loading has failed is never loaded again, so that does not wait.
    const [problems] = await Promise.all([import('../pages/overview/problems.js'), firstPageHasLoaded]);
    return problems.default(signal);
  }, login, PROBLEMS_EVERY_MS);
  polls.set(login, polled);
  return polled.data ?? {};
}

/** @param {Access} access */
function who(access) {
  const { method, memberships, cookie, logins, broker, version } = session();
  const roles = shown(memberships.join(', '));
  return h('div.who',
    h('div.row',
      h('b.name', method === 'none' ? 'Not logged in' : shown(userName())),
      cookie && h('button.link.end', { onclick: () => access.logOut() }, 'Log out'),
      method === 'none' && logins.length > 0 && h('button.link.end', { onclick: () => access.showLogin() }, 'Log in')),
    roles && h('p.dim.name', { title: roles }, roles),
    switches(),
    h('div.row.dim', h('small', { title: `Version ${version}` }, `Served by broker ${broker}`), h('button.link.end.wide', { onclick: showKeys }, 'Keys')));
}
