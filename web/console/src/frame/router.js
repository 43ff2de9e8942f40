// Runs the page that the fragment names, and ends it when the fragment names another.

import { href, parseAddress } from '../kit/address.js';
import { asError } from '../kit/api.js';
import { lostBrokerNotice } from '../kit/consoles.js';
import { button } from '../kit/controls.js';
import { closeDialogs } from '../kit/dialog.js';
import { h, redraw, View } from '../kit/dom.js';
import { card, header, setHelp } from '../kit/layout.js';
import { Page } from '../kit/page.js';
import { session } from '../kit/session.js';
import { empty, gatherMissing, loading } from '../kit/states.js';
import { prose } from '../kit/prose.js';
import { PAGES } from '../pages.js';

/** @import { Child } from '../kit/dom.js' */

export class Router {
  /** @type {Page | undefined} */
  page;
  /** The first segment of the address. */
  name = '';
  /** @type {() => Child} */
  #view = opening;
  #visit = new AbortController();
  /** Counts the pages that were opened, so that no page inherits the elements of another. */
  #visits = 0;

  /** Follows the fragment until `signal` ends. @param {AbortSignal} signal */
  run(signal) {
    addEventListener('hashchange', () => this.page?.follow(location.hash) || this.#open(), { signal });
    signal.addEventListener('abort', () => this.#leave());
    this.#open();
  }

  view() {
    /** @type {Child} */
    let content;
    try {
      const [page, missing] = gatherMissing(this.#view);
      content = withNotice(page, [lostBrokerNotice(), missing]);
    } catch (error) {
      reportError(error);
      content = broken(error);
    }
    return h('main', { key: this.#visits, tabindex: -1, ref: beginFocusIn }, content);
  }

  async #open() {
    this.#leave();
    if (parseAddress(location.hash).path.length === 0) {
      history.replaceState(null, '', href([session().allowed.includes('describe') ? 'overview' : 'topics']));
    }
    const page = (this.page = new Page(location.hash, this.#visit.signal));
    this.name = parseAddress(location.hash).path[0] ?? '';
    const entry = PAGES.find(({ name }) => name === this.name);
    setHelp(entry?.help?.(page.path));
    scrollTo(0, 0);
    redraw();
    try {
      const module = await entry?.load(page.path);
      if (page.signal.aborted) return;
      this.#view = module ? module.default(page) : notFound;
    } catch (error) {
      if (page.signal.aborted) return;
      this.#view = () => broken(error);
      reportError(error);
    }
    redraw();
  }

  #leave() {
    this.#visit.abort();
    closeDialogs();
    this.#visit = new AbortController();
    this.#visits += 1;
    this.#view = opening;
    this.page = undefined;
  }
}

/**
 * The focus begins in the page: screen readers announce it, and Tab does not pass the navigation again. A page whose data
 * has arrived before its first frame may have placed the focus already.
 * @param {HTMLElement} main
 */
function beginFocusIn(main) {
  if (!main.contains(document.activeElement)) main.focus({ preventScroll: true });
}

/** Puts `notice` below a page's header, its tabs and what is wrong. @param {Child} content @param {Child} notice */
function withNotice(content, notice) {
  const parts = /** @type {Child[]} */ (Array.isArray(content) ? content : [content]);
  const body = parts.findIndex((part) => part && !(part instanceof View && /^header|\.(tabs|causes)$/.test(part.selector)));
  return parts.toSpliced(body < 0 ? parts.length : body, 0, notice);
}

function opening() {
  return [h('h1.hidden', 'Flowstone'), loading()];
}

function notFound() {
  return [header('No such page'), card(null, empty('The console has no page at this address', 'Choose one in the navigation.'))];
}

/** A browser does not load a module again after it failed once, so only a reload helps. @param {unknown} error */
function broken(error) {
  return [
    header('This page cannot be shown'),
    card(null, h('div.state',
      h('p', 'The broker may be down, or may have been upgraded since the console was opened.'),
      h('p.dim', prose(asError(error).message)),
      h('p', button('Reload', () => location.reload(), { main: true })))),
  ];
}
