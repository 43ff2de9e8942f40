// Dialogs, and the steps of a change: form, plan, confirmation, result.

import { asError } from './api.js';
import { button, command } from './controls.js';
import { drawNow, h, mount, redraw } from './dom.js';
import { field } from './fields.js';
import { clusterMark, warning } from './layout.js';
import { refreshAll } from './poll.js';
import { failure, loading } from './states.js';
import { shown } from './text.js';
import { toast } from './toast.js';

/** @import { Child } from './dom.js' */
/** @typedef {Record<string, string>} Values The form's fields by name. A name that the form lacks gives ''. */
/**
 * @template Plan, Result
 * @typedef {object} Change
 * @property {string} title
 * @property {string} verb The text of the button that makes the change.
 * @property {boolean} [danger]
 * @property {Child} [intro]
 * @property {(values: Values) => Child} [fields]
 * @property {(values: Values, plan: Plan | undefined) => string | undefined} command The same change on the command line.
 * @property {(values: Values, signal: AbortSignal) => Promise<Plan>} [plan] Asks what would happen, without changing anything.
 * @property {(plan: Plan, values: Values) => Child} [showPlan]
 * @property {(plan: Plan) => string | false | undefined} [refuse] Returns the reason why this plan cannot be carried out.
 * @property {string | ((plan: Plan) => string | undefined)} [confirm] A name that the user must type, always or for a dangerous plan.
 * @property {(values: Values) => Promise<string[]>} [doubts] Returns what looks like a mistake. The change then needs a second press.
 * @property {(values: Values, plan: Plan) => Promise<Result>} run
 * @property {(result: Result, values: Values) => Child} [done] A string becomes a toast; anything else stays in the dialog.
 */

const CONFIRMATION = 'typed-name';

/**
 * Opens a modal dialog. Resolves when it is closed.
 * @param {string} title @param {(close: () => void) => Child} view @param {{ class?: string }} [options]
 * @returns {Promise<void>}
 */
export function dialog(title, view, options = {}) {
  const element = document.body.appendChild(document.createElement('dialog'));
  Object.assign(element, { className: options.class ?? '', ariaLabel: shown(title) });
  const close = () => element.close();
  const stop = mount(element, () => [h('h2', shown(title)), view(close)]);
  element.showModal();
  return new Promise((resolve) => {
    // The event `close` comes only with the next frame. Until then, a closed dialog would keep the next one from opening.
    new MutationObserver(() => {
      stop();
      element.remove();
      resolve();
    }).observe(element, { attributeFilter: ['open'] });
  });
}

/** Closes all dialogs, such as when their page is left. */
export function closeDialogs() {
  for (const element of document.querySelectorAll('dialog')) element.close();
}

/**
 * Opens the dialog of a change. Resolves when it is closed, with the result if the change was made.
 * @template Plan, Result
 * @param {Change<Plan, Result>} spec
 * @returns {Promise<Result | undefined>}
 */
export async function change(spec) {
  const steps = new Steps(spec);
  if (spec.plan && !spec.fields) steps.preview();
  await dialog(spec.title, (close) => steps.view(close));
  steps.dropPlan();
  return steps.result;
}

/** @template Plan, Result */
class Steps {
  /** @type {Result | undefined} */
  result;
  #spec;
  #values = valuesOf(undefined);
  /** @type {HTMLFormElement | undefined} */
  #form;
  /** @type {{ plan: Plan } | undefined} The plan for the present values. */
  #planned;
  #planning = new AbortController();
  /** @type {'planning' | 'running' | undefined} */
  #busy;
  /** @type {Error | undefined} */
  #error;
  /** @type {string[]} The doubts about the present values that the user has been shown. */
  #doubts = [];
  /** @type {Child} What stays in the dialog after the change. */
  #outcome;

  /** @param {Change<Plan, Result>} spec */
  constructor(spec) {
    this.#spec = spec;
  }

  /** @param {() => void} close */
  view(close) {
    const spec = this.#spec;
    if (this.#outcome) {
      return h('div.form', this.#outcome,
        h('div.row.buttons', h('button.main', { onclick: close, ref: (element) => element.focus() }, 'Close')));
    }
    // A field that this draw adds brings its default value. No frame may show a command that lacks it.
    queueMicrotask(() => this.#read() && drawNow());
    const [refusal, needsPlan] = [this.#refusal(), this.#needsPlan()];
    const blocked = Boolean(this.#busy || (!needsPlan && !this.#isConfirmed()));
    const [line, name] = [this.#command(), this.#nameToType()];
    const isDangerous = spec.danger || name !== undefined;
    return h('form.form', {
      ref: (form) => (this.#form = /** @type {HTMLFormElement} */ (form)),
      oninput: (event) => this.#edited(event),
      onsubmit: (event) => {
        event.preventDefault();
        return this.#submit(close);
      },
    },
    spec.intro && h('div', spec.intro),
    spec.fields?.(this.#values),
    this.#busy === 'planning' && loading(),
    this.#planned && h('div.plan', spec.showPlan?.(this.#planned.plan, this.#values)),
    refusal && h('p.warn', refusal),
    name !== undefined && field(['Type ', h('b.m', shown(name)), ' to confirm'], CONFIRMATION),
    line && h('div.entry', h('span.dim', 'On the command line'), command(line)),
    h('div.form.foot',
      this.#error && failure(this.#error),
      this.#doubts.length > 0 && h('div', { role: 'alert' }, warning(this.#doubts.join(' '))),
      h('div.row.buttons',
        clusterMark(),
        button('Cancel', close),
        h('button.main', { type: 'submit', class: isDangerous && !needsPlan && 'danger', 'aria-disabled': blocked, 'aria-busy': Boolean(this.#busy) },
          needsPlan && (spec.fields || refusal || this.#error) ? 'Preview' : spec.verb, this.#doubts.length > 0 && ' anyway'))));
  }

  async preview() {
    this.dropPlan();
    const { signal } = this.#planning;
    [this.#busy, this.#error] = ['planning', undefined];
    try {
      const plan = /** @type {Plan} */ (await this.#spec.plan?.(this.#values, signal));
      if (signal.aborted) return;
      this.#planned = { plan };
    } catch (error) {
      if (signal.aborted) return;
      this.#error = asError(error);
    }
    this.#busy = undefined;
    redraw();
  }

  dropPlan() {
    this.#planning.abort();
    this.#planning = new AbortController();
    this.#planned = undefined;
    if (this.#busy === 'planning') this.#busy = undefined;
  }

  /** Decides by the present state, not by the last draw: keys can arrive faster than frames. @param {() => void} close */
  async #submit(close) {
    if (this.#busy) return;
    if (this.#needsPlan()) await this.preview();
    else if (this.#isConfirmed()) await this.#run(close);
  }

  #refusal() {
    return this.#planned && this.#spec.refuse?.(this.#planned.plan);
  }

  #needsPlan() {
    return Boolean(this.#spec.plan && (!this.#planned || this.#refusal()));
  }

  #nameToType() {
    const { confirm } = this.#spec;
    return typeof confirm === 'function' ? this.#planned && confirm(this.#planned.plan) : confirm;
  }

  #isConfirmed() {
    const name = this.#nameToType();
    return name === undefined || this.#values[CONFIRMATION] === shown(name);
  }

  /** @param {() => void} close */
  async #run(close) {
    const values = this.#values;
    [this.#busy, this.#error] = ['running', undefined];
    try {
      if (this.#spec.doubts && this.#doubts.length === 0) {
        const doubts = await this.#spec.doubts(values);
        if (values === this.#values) this.#doubts = doubts;
        // Nothing is sent yet, so Cancel still holds.
        if (doubts.length > 0 || !this.#form?.isConnected) return void (this.#busy = undefined);
      }
      const result = (this.result = await this.#spec.run(values, /** @type {Plan} */ (this.#planned?.plan)));
      const outcome = this.#spec.done?.(result, values) ?? 'Done';
      if (typeof outcome === 'string') {
        close();
        toast(outcome);
      } else {
        this.#outcome = outcome;
        // Cancel cannot stop a request that was sent, and its answer may be the only copy of a password.
        if (!this.#form?.isConnected) dialog(this.#spec.title, (closeAgain) => this.view(closeAgain));
      }
    } catch (error) {
      this.#error = asError(error);
      if (!this.#form?.isConnected) toast(`${shown(this.#spec.title)} failed: ${shown(this.#error.message)}`);
    }
    this.#busy = undefined;
    refreshAll();
  }

  /** @param {Event} event */
  #edited(event) {
    if (/** @type {HTMLInputElement} */ (event.target).name !== CONFIRMATION) this.dropPlan();
    this.#read();
  }

  /** Takes the form's values. Returns whether they have changed. */
  #read() {
    const values = valuesOf(this.#form);
    if (JSON.stringify(Object.entries(values)) === JSON.stringify(Object.entries(this.#values))) return false;
    [this.#values, this.#doubts] = [values, []];
    return true;
  }

  /** Returns the command, or nothing while the form holds what cannot be written as one. */
  #command() {
    try {
      return this.#spec.command(this.#values, this.#planned?.plan);
    } catch {
      return undefined;
    }
  }
}

/** Reads a form. The values of fields that share a name are joined by commas. @param {HTMLFormElement | undefined} form @returns {Values} */
function valuesOf(form) {
  const data = new FormData(form);
  const values = new Map([...data.keys()].map((name) => [name, data.getAll(name).join(',')]));
  return new Proxy(Object.fromEntries(values), { get: (_, name) => values.get(String(name)) ?? '' });
}
