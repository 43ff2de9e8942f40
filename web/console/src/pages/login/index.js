// The login form. The fragment stays as it is, so a login leads back to the view that was asked for.

import { logo } from '../../frame/appearance.js';
import { asError } from '../../kit/api.js';
import { setTitle } from '../../kit/cluster.js';
import { button } from '../../kit/controls.js';
import { h } from '../../kit/dom.js';
import { field } from '../../kit/fields.js';
import { clusterMark } from '../../kit/layout.js';
import { session } from '../../kit/session.js';
import { failure } from '../../kit/states.js';

/** @import { Access } from '../../frame/access.js' */

let busy = false;

/** @param {Access} access */
export function loginForm(access) {
  const { logins, login_needed: needed } = session();
  const [password, oidc] = [logins.includes('password'), logins.includes('oidc')];
  setTitle('Log in');
  return h('main.alone',
    h('p.brand', logo(), h('b', 'Flowstone')),
    h('form.card.form', { onsubmit: (event) => submit(event, access) },
      h('div.row', h('h1', 'Log in'), clusterMark()),
      access.notice && failure(new Error(access.notice)),
      oidc && button('Log in with single sign-on', () => access.logInWithOidc(), { main: true }),
      oidc && password && h('p.or.dim', 'or'),
      password && [
        field('User', 'user', { required: true, autocomplete: 'username', ref: (input) => oidc || input.focus() }),
        field('Password', 'password', { required: true, type: 'password', autocomplete: 'current-password' }),
        h('button', { type: 'submit', class: !oidc && 'main', 'aria-busy': busy }, 'Log in'),
      ],
      !password && !oidc && h('p', 'A login is not possible on this connection, because a password would cross the network unencrypted. ',
        'Open the console with ', h('code', 'https://'), '. Behind a proxy that ends TLS, an administrator must name it in ',
        h('code', 'http.trusted_proxies'), '.'),
      !needed && button('Continue without a login', () => access.showPages())));
}

/** @param {SubmitEvent} event @param {Access} access */
async function submit(event, access) {
  event.preventDefault();
  if (busy) return;
  const [user, password] = /** @type {HTMLFormElement} */ (event.currentTarget).querySelectorAll('input');
  if (!user || !password) return;
  [busy, access.notice] = [true, ''];
  try {
    await access.logIn(user.value, password.value);
  } catch (error) {
    access.notice = asError(error).message;
    password.focus();
    password.select();
  }
  busy = false;
}
