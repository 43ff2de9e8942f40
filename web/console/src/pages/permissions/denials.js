// The requests that were denied, each with the ACL that would allow it.

import { href } from '../../kit/address.js';
import { button } from '../../kit/controls.js';
import { h } from '../../kit/dom.js';
import { ago, count, time } from '../../kit/format.js';
import { empty } from '../../kit/states.js';
import { shown } from '../../kit/text.js';
import { aclText, allow, mayNotAdminister, principalLink } from './acls.js';
import { resourceText } from './rules.js';

/** @import { Schemas } from '../../kit/api.js' */
/** @import { Spec } from '../../kit/table.js' */
/** @typedef {Schemas['Denial']} Denial */

const STATES = { lacking: 'No ACL allows it', forbidden: 'An ACL denies it', allowed: 'Allowed by now', unknown: 'Not known' };

/** @returns {Spec<Denial>} */
export function denialSpec() {
  return {
    label: 'Denials',
    sort: '-last_ms',
    key: ({ principal, host, operation, resource, name }) => JSON.stringify([principal, host, operation, resource, name]),
    empty: empty('Nothing was denied', 'Each broker remembers its latest denials until it restarts.'),
    columns: [
      { title: 'Who', sort: 'principal', cell: ({ principal }) => principalLink(principal) },
      { title: 'Tried to', cell: ({ operation, resource, name }) => h('div.wrap', `${operation} ${resourceText({ resource, name })}`) },
      { title: 'From', wide: true, cell: ({ host }) => shown(host) },
      { title: 'Times', right: true, wide: true, sort: 'count', cell: (denial) => count(denial.count) },
      { title: 'Last', right: true, wide: true, sort: 'last_ms', cell: ({ last_ms: last }) => h('span', { title: time(last) }, ago(last)) },
      { title: 'Now', wide: true, cell: ({ state, reason }) => h('span', { class: state !== 'lacking' && 'dim', title: shown(reason) }, STATES[state]) },
      { title: '', right: true, cell: action },
    ],
  };
}

/** @param {Denial} denial */
function action({ remedy, principal, operation, resource, name, host }) {
  return remedy
    ? button('Allow…', () => allow(remedy), { disabled: mayNotAdminister(), label: `Allow: ${aclText(remedy)}` })
    : h('a.link', { href: href(['permissions'], { tab: 'check', principal, operation, resource, name, host }) }, 'Explain');
}
