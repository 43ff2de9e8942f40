// Remembers where the other brokers serve the console, to name them once this one's broker is gone.

import { isUnanswered } from './api.js';
import { h } from './dom.js';
import { warning } from './layout.js';
import { session } from './session.js';

/** @import { Schemas } from './api.js' */

const NAMED_MAX = 3;

/** @type {{ id: number, url: string }[]} */
let others = [];

/** @param {Schemas['Broker'][]} brokers */
export function rememberConsoles(brokers) {
  const own = brokers.find(({ id }) => id === session().broker)?.http_url;
  // Brokers behind one load balancer all have its URL.
  const known = brokers.flatMap(({ id, http_url: url }) => (url && url !== own && /^https?:/.test(url) ? [{ id, url }] : []));
  // Without a controller, the list has no URLs.
  if (own) others = known.slice(0, NAMED_MAX);
}

/** Says that this console's broker cannot be reached, if that is so, and links to the same view at other brokers. */
export function lostBrokerNotice() {
  if (!isUnanswered()) return undefined;
  const links = others.map(({ id, url }, index) => [index > 0 && ', ', h('a', { href: `${url}/ui/${location.hash}` }, `broker ${id}`)]);
  return warning(
    h('b', `Broker ${session().broker}, which serves this console, cannot be reached. `),
    links.length > 0 ? h('span', 'The others may be working: open the console of ', links, '.') : 'The others may be working.');
}
