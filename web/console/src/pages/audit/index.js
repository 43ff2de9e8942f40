// The page Audit log: the topic `__audit` in the record browser, with a column for each field of an event.

import { api, ApiError } from '../../kit/api.js';
import { menu } from '../../kit/controls.js';
import { card, header } from '../../kit/layout.js';
import { userName } from '../../kit/session.js';
import { empty, loaded } from '../../kit/states.js';
import { RecordBrowser } from '../records/browser.js';

/** @import { Page } from '../../kit/page.js' */

const TOPIC = '__audit';
/** The field `result` tells only whether a request was permitted. `outcome` tells whether the change was made. */
const TITLES = new Map(Object.entries({
  principal: 'Principal', result: 'Permission', outcome: 'Outcome', operation: 'Operation', resource: 'Resource', detail: 'Detail',
  address: 'Address', count: 'Count', reason: 'Reason',
}).map(([field, title]) => [`value.${field}`, title]));
/** @type {Record<string, string>} */
const TONES = { denied: 'bad', observed: 'warn', failed: 'bad', unknown: 'warn' };
/** @type {[string, string][]} */
const KINDS = [
  ['All events', ''],
  ['Requested changes', 'value.result = allowed and value.operation != Login'],
  ['Failed changes', 'value.outcome = failed'],
  ['Denied requests', 'value.result != allowed and value.operation != Login'],
  ['Logins', 'value.operation = Login'],
  ['Failed logins', 'value.operation = Login and value.result = denied'],
];

/** @param {Page} page */
export default function audit(page) {
  const nothing = () => empty('No events yet', 'Logins, denied requests and changes appear here.');
  /** @type {RecordBrowser | undefined} */
  let browser;
  // The brokers create the topic for the first event.
  const described = page.poll((signal) => api.get('/topics/{topic}', { path: { topic: TOPIC }, signal }), { key: () => '' });
  return () => {
    const filter = page.get('filter');
    const kinds = menu(KINDS.find((kind) => kind[1] === filter)?.[0] ?? 'Filtered events', KINDS.map(([text, filter]) => (
      [text, page.href({ filter, not_decoded: null, record: null })])));
    const { data, error } = described;
    const heading = header('Audit log', { facts: 'Logins, denied requests, and changes with their outcomes' }, data && kinds);
    if (!data) {
      const isMissing = error instanceof ApiError && error.status === 404;
      const need = { operation: 'read', topic: TOPIC };
      return [heading, card(null, isMissing ? nothing() : loaded(described, () => null, { need }))];
    }
    browser ??= new RecordBrowser(page, TOPIC, {
      placeholder: () => `A word, or value.principal = User:${userName()}`,
      empty: nothing,
      preset: {
        titles: TITLES,
        tone: (name, text) => (['value.result', 'value.outcome'].includes(name) && Object.hasOwn(TONES, text) ? TONES[text] : undefined),
      },
    });
    return [heading, browser.view(data.partitions)];
  };
}
