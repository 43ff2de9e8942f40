// Says by which partitioner a topic's records were placed, and offers to make that the topic's setting.

import { api } from '../../kit/api.js';
import { button, command } from '../../kit/controls.js';
import { change } from '../../kit/dialog.js';
import { h } from '../../kit/dom.js';
import { flag, warning } from '../../kit/layout.js';
import { refusal } from '../../kit/session.js';
import { commandLine } from '../../kit/shell.js';
import { prose } from '../../kit/prose.js';
import { sentence, shown } from '../../kit/text.js';
import { hasKeyIndex } from './key-index.js';

/** @import { Schemas } from '../../kit/api.js' */
/** @import { Page } from '../../kit/page.js' */
/** @import { Polled } from '../../kit/poll.js' */
/** @typedef {Schemas['Topic']} Topic */
/** @typedef {Schemas['Placement']} Placement */

export const PARTITIONER = 'flowstone.key.partitioner';
/** A sample reads records, so it is taken less often than other data. */
const SAMPLE_EVERY_MS = 60_000;

/** @type {WeakMap<Page, Polled<Placement>>} */
const samples = new WeakMap();

/** @param {string} topic @param {AbortSignal} signal */
export function sample(topic, signal) {
  return api.get('/topics/{topic}/placement', { path: { topic }, signal });
}

/** Returns the page's sample of its topic. There is none if keys cannot be misplaced, or not be read. @param {Page} page @param {Topic} topic */
export function pollPlacement(page, { name, partitions, internal, allowed }) {
  if (partitions.length < 2 || internal || !allowed.includes('read')) return undefined;
  const polled = samples.get(page) ?? page.poll((signal) => sample(name, signal), { every: SAMPLE_EVERY_MS, key: () => '' });
  samples.set(page, polled);
  return polled;
}

/** Keys of the right partitioner are misplaced too, if partitions were added after them. @param {Placement} placement */
export function isMisplaced({ misplaced = 0 }) {
  return misplaced > 0;
}

/** @param {Placement} placement */
export function finding({ message = '' }) {
  return sentence(message);
}

/** A few words for the topic's header. @param {Placement | undefined} placement */
export function placementFact(placement) {
  if (placement?.verdict === 'mixed') return 'keys follow no one partitioner';
  if (placement?.verdict === 'other') return `keys follow ${placement.follows?.join(' or ')}`;
  return placement?.verdict === 'fits' && `keys follow ${placement.partitioner}`;
}

/**
 * Warns of misplaced keys. Producers may choose partitions by a rule of their own, so without the key index there
 * is a warning only if another setting would help.
 * @param {Topic} topic @param {Placement | undefined} placement
 */
export function placementNotice(topic, placement) {
  if (!placement || !isMisplaced(placement) || (placement.verdict !== 'other' && !hasKeyIndex(topic))) return false;
  const better = betterOf(placement);
  const disabled = refusal(topic.allowed, { operation: 'alter-configs', topic: topic.name });
  return h('div.causes', h('div.cause.is-warn',
    flag('warn'),
    h('p', h('b', 'Keys are not where this topic’s partitioner puts them. '), finding(placement)),
    better && button(`Use ${better}…`, () => setPartitioner(topic.name, better), { end: true, disabled })));
}

/** Says in a dialog what the sample shows, with the command that mends the setting. @param {string} topic @param {Polled<Placement> | undefined} polled */
export function placementRemark(topic, polled) {
  if (!polled) return false;
  const { data: placement, error } = polled;
  if (!placement) return error ? warning('It is not known where the keys lie. ', prose(error.message)) : h('p.dim', 'Sampling the keys…');
  if (!isMisplaced(placement)) return h('p.dim', finding(placement));
  const better = betterOf(placement);
  return warning(finding(placement), better && [' Set the partitioner first:', command(setCommand(topic, better))]);
}

/** @param {Placement} placement */
function betterOf({ command: helps, follows }) {
  return helps ? follows?.[0] : undefined;
}

/** @param {string} topic @param {string} partitioner */
function setCommand(topic, partitioner) {
  return commandLine('topic alter', [topic], { config: `${PARTITIONER}=${partitioner}` });
}

/** @param {string} topic @param {string} partitioner */
function setPartitioner(topic, partitioner) {
  return change({
    title: `Place the keys of ${topic} by ${partitioner}`,
    verb: 'Set partitioner',
    intro: 'No record moves. Flowstone’s client, command line, HTTP API and key index then place and find keys as this topic’s producers do.',
    command: () => setCommand(topic, partitioner),
    run: () => api.patch('/topics/{topic}', { path: { topic }, body: { set: { [PARTITIONER]: partitioner } } }),
    done: () => `${shown(topic)} places keys by ${partitioner}`,
  });
}
