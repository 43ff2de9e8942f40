// The columns of a table of groups.

import { href } from '../../kit/address.js';
import { sparkline } from '../../kit/chart.js';
import { h } from '../../kit/dom.js';
import { count } from '../../kit/format.js';
import { flag } from '../../kit/layout.js';
import { isRestricted } from '../../kit/session.js';
import { commandLine } from '../../kit/shell.js';
import { empty } from '../../kit/states.js';
import { shown } from '../../kit/text.js';
import { NORMAL_SECONDS, isTrouble } from './outlook.js';
import { lagTime, outlookText } from './words.js';

/** @import { Column } from '../../kit/table.js' */
/** @import { Judged } from './load.js' */
/** @import { Outlook } from './outlook.js' */

/** What every table of groups has in common. */
export const GROUP_ROWS = {
  key: (/** @type {{ group: string }} */ { group }) => group,
  href: (/** @type {{ group: string }} */ { group }) => href(['groups', group]),
};

/** @satisfies {Record<string, Column<Judged>>} */
export const groupColumns = {
  name: { title: 'Group', sort: 'group', cell: ({ group }) => shown(group) },
  topics: { title: 'Topics', wide: true, cell: topics },
  members: { title: 'Members', sort: 'members', right: true, wide: true, cell: ({ members }) => count(members) },
  lag: {
    title: 'Lag',
    sort: 'lag_seconds',
    right: true,
    cell: (group) => (isTrouble(group.outlook) ? h('b.warn', lagTime(group)) : lagTime(group)),
  },
  records: { title: 'Records', sort: 'lag', right: true, wide: true, cell: ({ lag }) => count(lag) },
  trend: { title: 'Trend', wide: true, cell: trend },
  outlook: { title: 'Outlook', cell: ({ outlook }) => outlookMark(outlook) },
};

export function noGroups() {
  const title = isRestricted() ? 'No groups that you may see' : 'No groups yet';
  return empty(title, 'A group appears when a consumer joins it:', commandLine('consume', ['TOPIC'], { group: 'GROUP' }));
}

/** @param {Outlook} outlook */
export function outlookMark(outlook) {
  const text = outlookText(outlook);
  return isTrouble(outlook) ? flag('warn', text) : h('span', { class: outlook.kind !== 'catching' && 'dim' }, text);
}

/** @param {Judged} group */
function topics({ topics: [first, ...others] }) {
  return first && [shown(first.topic), others.length > 0 && h('span.dim', ` and ${count(others.length)} more`)];
}

/** Draws the lag of the last hour. The scale keeps a normal lag flat. @param {Judged} group */
function trend({ course: { lagSeconds }, outlook }) {
  const top = Math.max(NORMAL_SECONDS, ...lagSeconds.map(([, seconds]) => seconds ?? 0));
  const from = lagSeconds.find(([, seconds]) => seconds !== null)?.[0];
  return sparkline(lagSeconds, { from, top, tone: isTrouble(outlook) ? 'warn' : 'dim' });
}
