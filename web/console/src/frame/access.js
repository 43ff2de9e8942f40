// Keeps the session: decides whether the pages or the login form are shown, and logs in and out.

import { api, asError, onLoginEnded } from '../kit/api.js';
import { redraw } from '../kit/dom.js';
import { Polled } from '../kit/poll.js';
import { session, setSession } from '../kit/session.js';
import { toast } from '../kit/toast.js';

/** @import { Schemas } from '../kit/api.js' */

/** Asking for the session renews its cookie, and notices a login or logout in another tab. */
const RENEW_MS = 60_000;
const RETRY_MS = 2000;
const LOGIN_ERROR_MAX = 300;

export class Access {
  /** Whether the broker has answered once. */
  known = false;
  /** @type {Error | undefined} Why it has not. */
  error;
  /** Why the login form is shown, or why the last login failed. */
  notice = takeLoginError();
  /** @type {AbortController | undefined} Ends the pages. Unset while the login form is shown. */
  #stay;
  #enter;
  /** Counts logins and logouts, so that an answer from before one is ignored. */
  #generation = 0;
  #checking = false;

  /** @param {(signal: AbortSignal) => void} enter Starts the pages, which end with the signal. */
  constructor(enter) {
    this.#enter = enter;
    onLoginEnded(() => this.#check());
    new Polled(() => this.#check(), new AbortController().signal, RENEW_MS);
  }

  get inside() {
    return this.#stay !== undefined;
  }

  /** The signal that ends when the pages do. */
  get signal() {
    return this.#stay?.signal ?? AbortSignal.abort();
  }

  /** @param {string} user @param {string} password */
  async logIn(user, password) {
    const answer = await api.post('/session', { body: { user, password } });
    this.#generation += 1;
    setSession(answer);
    this.showPages();
  }

  /** Leaves for the identity provider, which leads back to the same view. */
  logInWithOidc() {
    location.assign(api.url('/session/oidc', { query: { return: location.hash } }));
  }

  async logOut() {
    try {
      await api.delete('/session');
      // Reloading the document drops everything that the pages have in memory.
      location.reload();
    } catch (error) {
      toast(`You are still logged in. ${asError(error).message}`);
    }
  }

  showLogin() {
    this.#stay?.abort();
    this.#stay = undefined;
    redraw();
  }

  showPages() {
    this.showLogin();
    this.notice = '';
    this.#stay = new AbortController();
    this.#enter(this.#stay.signal);
  }

  async #check() {
    if (this.#checking) return;
    this.#checking = true;
    const generation = this.#generation;
    try {
      const answer = await api.get('/session');
      if (generation === this.#generation) this.#learn(answer);
    } catch (error) {
      this.error = asError(error);
      if (!this.known) setTimeout(() => this.#check(), RETRY_MS);
    }
    this.#checking = false;
    redraw();
  }

  /** @param {Schemas['Session']} answer */
  #learn(answer) {
    const before = this.known ? session() : undefined;
    setSession(answer);
    this.known = true;
    if (!answer.cookie && (answer.ended || before?.cookie)) {
      this.notice ||= answer.ended ?? 'Your login has ended.';
      this.showLogin();
    } else if (answer.login_needed || (!before && this.notice)) {
      this.showLogin();
    } else if (answer.principal !== before?.principal || before.login_needed) {
      this.showPages();
    }
  }
}

/** Returns the text with which a failed OIDC login came back, and removes it from the URL. */
function takeLoginError() {
  const text = new URLSearchParams(location.search).get('login_error');
  if (text === null) return '';
  history.replaceState(null, '', location.pathname + location.hash);
  // Anyone can put a text into a link, so it is marked as a report and kept short.
  return `Single sign-on reported: ${text.slice(0, LOGIN_ERROR_MAX)}`;
}
