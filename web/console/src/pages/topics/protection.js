// Shows that a topic is protected, and turns the protection on and off.

import { api } from '../../kit/api.js';
import { button } from '../../kit/controls.js';
import { change } from '../../kit/dialog.js';
import { h } from '../../kit/dom.js';
import { refusal } from '../../kit/session.js';
import { commandLine } from '../../kit/shell.js';
import { shown } from '../../kit/text.js';

/** @import { MenuItem } from '../../kit/controls.js' */
/** @import { Topic } from './heading.js' */

const SETTING = 'flowstone.protected';
const FORBIDDEN = 'delete or trim it, shorten its retention, lower its replicas, or change how it is cleaned';

/** Returns the reason why nobody may trim or delete the topic. @param {Topic} topic */
export function protectedReason(topic) {
  return topic.protected && 'This topic is protected. First choose Stop protecting.';
}

/** Returns the reason why nobody may delete the topic. @param {Topic} topic */
export function undeletableReason(topic) {
  return topic.deletion_disabled ? 'This cluster forbids all deletions of topics. See its setting delete.topic.enable.' : protectedReason(topic);
}

/** @param {Topic} topic @returns {MenuItem} */
export function protectionItem(topic) {
  const options = { disabled: mayNotSwitch(topic) };
  return topic.protected ? ['Stop protecting…', () => stopProtecting(topic), options] : ['Protect…', () => protect(topic), options];
}

/** @param {Topic} topic */
export function protectionNotice(topic) {
  return topic.protected && h('div.card.read-only',
    h('p', h('b', 'This topic is protected. '), `Nobody can ${FORBIDDEN}.`),
    button('Stop protecting…', () => stopProtecting(topic), { end: true, disabled: mayNotSwitch(topic) }));
}

/** @param {Topic} topic */
function mayNotSwitch({ name, allowed }) {
  return refusal(allowed, { operation: 'alter-configs', topic: name });
}

/** @param {Topic} topic */
function protect({ name }) {
  return change({
    ...switchTo(name, 'true'),
    title: `Protect ${name}`,
    verb: 'Protect topic',
    intro: `While it is protected, not even an administrator can ${FORBIDDEN}. Its present retention goes on, and keys can still be erased.`,
    done: () => `${shown(name)} is protected`,
  });
}

/** @param {Topic} topic */
function stopProtecting({ name }) {
  return change({
    ...switchTo(name, 'false'),
    title: `Stop protecting ${name}`,
    verb: 'Stop protecting',
    danger: true,
    confirm: name,
    intro: `Users with the permission can then ${FORBIDDEN}.`,
    done: () => `${shown(name)} is no longer protected`,
  });
}

/** Brokers refuse a request that turns the protection off and changes anything else. @param {string} topic @param {string} value */
function switchTo(topic, value) {
  return {
    command: () => commandLine('topic alter', [topic], { config: `${SETTING}=${value}` }),
    run: () => api.patch('/topics/{topic}', { path: { topic }, body: { set: { [SETTING]: value } } }),
  };
}
