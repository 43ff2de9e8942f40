// The dialog that sends the selected records of a topic again.

import { ApiError, api } from '../../kit/api.js';
import { change } from '../../kit/dialog.js';
import { h } from '../../kit/dom.js';
import { choice, field } from '../../kit/fields.js';
import { bytes, clock, count, plural } from '../../kit/format.js';
import { flag } from '../../kit/layout.js';
import { commandLine } from '../../kit/shell.js';
import { prose } from '../../kit/prose.js';
import { sentence, shown } from '../../kit/text.js';
import { sampleTable } from './sample.js';

/** @import { Schemas } from '../../kit/api.js' */
/** @typedef {Schemas['ResendSelection']} Selection */

const PLACEMENTS = [
  ['auto', 'Automatic'],
  ['keep', 'The same number'],
  ['key', 'By key'],
];
/** A preview names this many partitions of the target. */
const NAMED_MAX = 8;

/** @type {Map<string, number>} When this tab last began to send, by `SOURCE TARGET`. */
const attempts = new Map();

/**
 * The preview's ticket is sent, so later records stay out, and pressing the button again after a failure goes on.
 * @param {{ topic: string, query: URLSearchParams }} selected `query` has the parameters of the export.
 */
export function openResend({ topic, query }) {
  const path = { topic };
  const given = (/** @type {string} */ name) => query.get(name) || undefined;
  const range = {
    from: given('from'),
    until: given('until'),
    partitions: query.getAll('partition').flatMap((list) => list.split(',')).filter(Boolean).map(Number),
    filter: given('filter'),
    not_decoded: given('not_decoded') === 'true',
  };
  /** @param {Record<string, string>} values @returns {Selection} */
  const selection = ({ to, placement }) => ({
    ...range,
    to: to?.trim() || undefined,
    placement: /** @type {Selection['placement']} */ (placement || 'auto'),
  });
  return change({
    title: `Send records of ${topic} again`,
    verb: 'Send records',
    intro: h('p.dim', 'Sends all records of the range and the filter, not only those in the list. Keys, values and headers keep their bytes.',
      given('isolation') === 'read_uncommitted' && ' Records of open and aborted transactions are not sent.'),
    fields: () => h('div.row',
      field('To topic', 'to', { placeholder: 'The original topic', hint: 'Dead letters of queues, Spring and Kafka Connect name it.' }),
      choice('Partition', 'placement', PLACEMENTS)),
    command: (values, /** @type {Schemas['ResendPlan'] | undefined} */ plan) => command(topic, { ...selection(values), to: plan?.to ?? selection(values).to }),
    plan: (values, signal) => api.post('/topics/{topic}/resend/preview', { path, body: selection(values), signal }),
    showPlan: (plan) => preview(plan, attempts.get(`${topic} ${plan.to}`)),
    refuse: ({ ticket }) => !ticket && 'No record is selected.',
    run: (_, plan) => send(topic, plan),
    done: ({ records, to, already_stored: before }) => `${plural(records, 'record')} sent to ${shown(to)}${before ? `; ${count(before)} of them by an earlier attempt` : ''}`,
  });
}

/** @param {string} topic @param {Schemas['ResendPlan']} plan */
async function send(topic, { to, ticket }) {
  attempts.set(`${topic} ${to}`, Date.now());
  try {
    return await api.post('/topics/{topic}/resend', { path: { topic }, body: { ticket: ticket ?? '' } });
  } catch (error) {
    if (!(error instanceof ApiError) || [400, 409].includes(error.status)) throw error;
    throw new Error(`${sentence(error.message)} Press “Send records” again to go on: no record is stored twice.`, { cause: error });
  }
}

/** @param {string} topic @param {Selection} selection */
function command(topic, { to, from, until, partitions, filter, not_decoded: notDecoded, placement }) {
  return commandLine('topic resend', [topic], {
    to, from, until: until !== 'end' && until, partition: partitions, filter, 'not-decoded': notDecoded, placement: placement !== 'auto' && placement,
  });
}

/** @param {Schemas['ResendPlan']} plan @param {number | undefined} attempted When records were last sent the same way. */
function preview({ to, records, bytes: size, partitions, sample, notes, warnings }, attempted) {
  const repeated = attempted && records ? [`At ${clock(attempted)} you already sent records to ${to}. This preview does not leave those out`] : [];
  const named = partitions.slice(0, NAMED_MAX).map((it) => `${count(it.records)} to partition ${it.partition}`);
  if (named.length < partitions.length) named.push(`the rest to ${count(partitions.length - named.length)} more`);
  return [
    records > 0 && [
      h('p', h('b', `${plural(records, 'record')} will be sent to ${shown(to ?? '')}`), ` (${bytes(size)}): ${named.join(', ')}.`),
      h('p.dim', notes.map(sentence).join(' ')),
    ],
    [...repeated, ...warnings].map((warning) => h('p.notice.is-warn', flag('warn'), h('span', prose(warning)))),
    records > 0 && sampleTable(sample, 'Oldest records'),
  ];
}
