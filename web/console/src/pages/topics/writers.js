// Shows that a topic is a mirror or frozen, and offers to freeze or unfreeze it.

import { href } from '../../kit/address.js';
import { api } from '../../kit/api.js';
import { button } from '../../kit/controls.js';
import { change } from '../../kit/dialog.js';
import { h } from '../../kit/dom.js';
import { refusal } from '../../kit/session.js';
import { commandLine } from '../../kit/shell.js';
import { shown } from '../../kit/text.js';

/** @import { Topic } from './heading.js' */

/** Returns the topic's origin while a copier fills it. @param {Topic} topic */
export function liveMirror({ mirror }) {
  return mirror?.promoted_at_ms === null ? mirror : undefined;
}

/** Whether producers may write to the topic. @param {Topic} topic */
export function isWritable(topic) {
  return !topic.internal && !topic.frozen && !liveMirror(topic);
}

/** Says why a topic takes no records. Neither reason is a fault, so it has no colour of one. @param {Topic} topic */
export function readOnlyNotice(topic) {
  const origin = liveMirror(topic);
  if (origin) {
    return h('div.card.read-only',
      h('p', h('b', 'This topic is a mirror. '), 'It gets the records of ', h('span.m', shown(origin.source_topic)),
        ' in another cluster, and takes none from producers until it is promoted.'),
      h('a.button.end', { href: href(['mirrors', origin.mirror]) }, 'Show its mirror'));
  }
  const disabled = refusal(topic.allowed, { operation: 'alter', topic: topic.name });
  return topic.frozen && h('div.card.read-only',
    h('p', h('b', 'This topic is frozen. '), 'It can be read, and takes no records.'),
    button('Unfreeze…', () => unfreezeTopic(topic), { end: true, disabled }));
}

/** @param {Topic} topic */
export function freezeTopic({ name }) {
  const path = { topic: name };
  return change({
    title: `Freeze ${name}`,
    verb: 'Freeze topic',
    danger: true,
    plan: (_, signal) => api.post('/topics/{topic}/freeze', { path, query: { dry_run: true }, signal }),
    showPlan: () => h('p', h('b', 'Its producers get errors until you unfreeze it. '),
      'Readers go on, and open transactions can end. Freeze a topic before you promote its mirror in another cluster.'),
    command: () => commandLine('topic freeze', [name]),
    run: () => api.post('/topics/{topic}/freeze', { path }),
    done: () => `Froze ${shown(name)}`,
  });
}

/** @param {Topic} topic */
function unfreezeTopic({ name }) {
  return change({
    title: `Unfreeze ${name}`,
    verb: 'Unfreeze topic',
    intro: 'The topic takes records again. If its mirror was promoted meanwhile, they do not get there.',
    command: () => commandLine('topic unfreeze', [name]),
    run: () => api.delete('/topics/{topic}/freeze', { path: { topic: name } }),
    done: () => `Unfroze ${shown(name)}`,
  });
}
