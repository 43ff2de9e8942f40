// Starts the console, and shows either the login form or the navigation with a page.

import { Access } from './frame/access.js';
import { applyTheme } from './frame/appearance.js';
import { listenToKeys } from './frame/keys.js';
import { navigation } from './frame/navigation.js';
import { Router } from './frame/router.js';
import { h, mount } from './kit/dom.js';
import { failure, loading } from './kit/states.js';
import { loginForm } from './pages/login/index.js';

applyTheme();
const router = new Router();
const access = new Access((signal) => {
  router.run(signal);
  listenToKeys(router, signal);
});

mount(/** @type {HTMLElement} */ (document.getElementById('console')), () => {
  if (access.inside) return [navigation(router.name, access), router.view()];
  if (access.known) return loginForm(access);
  return h('main.alone', h('h1.hidden', 'Flowstone'), access.error ? failure(access.error, 'Trying again…') : loading());
});
