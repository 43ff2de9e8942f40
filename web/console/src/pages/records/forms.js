// How the user has chosen to read a topic's keys and values. The address has the choice, and the browser keeps it.

import { menu } from '../../kit/controls.js';
import { h } from '../../kit/dom.js';
import { choice } from '../../kit/fields.js';
import { prefer, preference } from '../../kit/preferences.js';
import { session } from '../../kit/session.js';
import { TYPE_CHOICES } from './readings.js';

/** @import { Page } from '../../kit/page.js' */

/** @typedef {{key: string, value: string}} Forms An empty one reads each record as it seems. */

const CHOICES = [['', 'Automatic'], ['text', 'Text or JSON'], ['hex', 'Hex'], ...TYPE_CHOICES];

/** @param {Page} page @param {string} topic @returns {Forms} */
export function formsOf(page, topic) {
  /** @param {'key' | 'value'} root */
  const formOf = (root) => {
    const form = page.get(`${root}_as`) || preference(nameOf(topic, root));
    return CHOICES.some(([known]) => known === form) ? form : '';
  };
  return { key: formOf('key'), value: formOf('value') };
}

/** @param {Page} page @param {string} topic @param {Forms} forms */
export function formsMenu(page, topic, forms) {
  /** @param {'key' | 'value'} root */
  const choose = (root) => choice(`Read ${root}s as`, `${root}s-as`, CHOICES, {
    value: forms[root],
    onchange: (event) => {
      const { value } = /** @type {HTMLSelectElement} */ (event.target);
      prefer(nameOf(topic, root), value);
      page.set({ [`${root}_as`]: value, as: null });
    },
  });
  return menu('Read as', h('div.form', choose('key'), choose('value'), h('small.dim', 'This browser keeps the choice for this topic.')));
}

/** @param {string} topic @param {'key' | 'value'} root @returns {`read.${string}`} */
function nameOf(topic, root) {
  return `read.${session().cluster}.${topic}.${root}`;
}
