// Buttons, menus and the other controls of a page.

import { copy } from './clipboard.js';
import { h } from './dom.js';
import { toast } from './toast.js';

/** @import { Child } from './dom.js' */
/** @import { Page } from './page.js' */
/**
 * @typedef {object} ButtonOptions
 * @property {boolean} [main] The page's main action.
 * @property {boolean} [danger]
 * @property {string | false} [disabled] The reason why the user cannot do this.
 * @property {boolean} [wide] Left out on narrow screens.
 * @property {boolean} [end] At the end of its row.
 * @property {boolean} [pressed] The state of a switch.
 * @property {string} [label] The name for screen readers, if the text does not say enough.
 * @property {string} [key] The key that does the same.
 */
/** @typedef {[text: string, action: string | (() => unknown), options?: ButtonOptions]} MenuItem An action may be a link. */

const TYPING_PAUSE_MS = 200;

/**
 * A button. A disabled one can still be focused and pressed, and then shows its reason: a tooltip needs a mouse.
 * @param {Child} text @param {(event: MouseEvent) => unknown} onclick @param {ButtonOptions} [options]
 */
export function button(text, onclick, { main, danger, disabled, wide, end, pressed, label, key } = {}) {
  return h('button', {
    type: 'button',
    class: [main && 'main', danger && 'danger', wide && 'wide', end && 'end'].filter(Boolean).join(' '),
    title: disabled || undefined,
    'aria-disabled': disabled ? true : undefined,
    'aria-pressed': pressed,
    'aria-label': label,
    onclick: disabled ? () => toast(disabled) : onclick,
  }, text, key && h('kbd', { 'aria-hidden': true }, key));
}

/**
 * A choice in a row of tools.
 * @param {string} label @param {(readonly [value: string, text: string])[] | string[][]} options
 * @param {string} value @param {(value: string) => unknown} onchange
 */
export function select(label, options, value, onchange) {
  return h('select', { 'aria-label': label, value, onchange: (event) => onchange(valueOf(event)) },
    options.map(([option, text]) => h('option', { key: option, value: option }, text)));
}

/**
 * A button that opens a panel below it. A list of items closes when one is chosen; other content stays open.
 * @param {Child} text @param {(MenuItem | false | undefined)[] | Child} content
 * @param {{ wide?: boolean, end?: boolean, label?: string }} [options]
 */
export function menu(text, content, { wide, end, label } = {}) {
  const entries = Array.isArray(content) ? content.filter(Boolean) : [];
  const items = entries.length && entries.every((entry) => Array.isArray(entry) && typeof entry[0] === 'string')
    ? /** @type {MenuItem[]} */ (entries) : undefined;
  return h('span.menu', { class: [wide && 'wide', end && 'end'].filter(Boolean).join(' ') },
    h('button.opener', { type: 'button', 'aria-label': label }, text),
    h('div.panel', {
      popover: 'auto',
      class: items ? 'items' : 'pad',
      ref: (panel) => {
        /** @type {HTMLButtonElement} */ (panel.previousElementSibling).popoverTargetElement = panel;
      },
      onbeforetoggle: (event) => {
        const panel = /** @type {HTMLElement} */ (event.currentTarget);
        requestAnimationFrame(() => place(panel));
      },
      onclick: (event) => items && /** @type {HTMLElement} */ (event.currentTarget).hidePopover(),
    }, items?.map(([name, action, options]) => (
      typeof action === 'string' ? h('a', { href: action }, name) : button(name, action, options)
    )) ?? /** @type {Child} */ (content)));
}

/** Puts a menu's panel below its button, or above it if there is no space. @param {HTMLElement} panel */
function place(panel) {
  const opener = panel.previousElementSibling?.getBoundingClientRect();
  if (!opener) return;
  const { offsetWidth: width, offsetHeight: height } = panel;
  const left = opener.left + width + 8 < innerWidth ? opener.left : opener.right - width;
  const top = opener.bottom + height + 8 < innerHeight ? opener.bottom + 4 : opener.top - height - 4;
  Object.assign(panel.style, { left: `${Math.max(8, left)}px`, top: `${Math.max(8, top)}px` });
}

/** @type {{ page: Page, name: string, text: string, timer: number } | undefined} What is typed, but not yet in the query. */
let typing;

/**
 * A text field that is bound to a name of the query, and that `/` focuses. It applies after a pause in typing, or
 * with `onEnter` only at Enter. A new filter returns to the first page of the list.
 * @param {Page} page
 * @param {{ name?: string, label?: string, placeholder?: string, onEnter?: boolean }} [options]
 */
export function filterBox(page, { name = 'match', label = 'Filter', placeholder, onEnter = false } = {}) {
  /** @param {Event} event @param {number} delay */
  const apply = (event, delay) => {
    const text = valueOf(event);
    const set = () => {
      typing = undefined;
      page.set({ [name]: text, [`${name.replace(/match$/, '')}cursor`]: null }, { push: onEnter });
    };
    clearTimeout(typing?.timer);
    if (delay) typing = { page, name, text, timer: setTimeout(set, delay) };
    else set();
  };
  return h('label.field', h('span.dim', label), h('input', {
    'data-filter': true,
    'aria-label': label,
    value: typing?.page === page && typing.name === name ? typing.text : page.get(name),
    placeholder,
    spellcheck: false,
    autocomplete: 'off',
    autocapitalize: 'off',
    oninput: (event) => onEnter || apply(event, TYPING_PAUSE_MS),
    onkeydown: (event) => event.key === 'Enter' && apply(event, 0),
  }), h('kbd', { 'aria-hidden': true }, '/'));
}

/** @param {string | (() => string)} text */
export function copyButton(text, label = 'Copy') {
  return button(label, () => copy(typeof text === 'string' ? text : text()));
}

/** Shows a command, with a button that copies it. @param {string} text */
export function command(text) {
  return h('div.command', h('pre', text), button('Copy', () => copy(text), { label: 'Copy command' }));
}

/** Returns the value of the field in which an event happened. @param {Event} event */
export function valueOf(event) {
  return /** @type {HTMLInputElement} */ (event.target).value;
}
