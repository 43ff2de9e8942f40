// Counts the problems that the navigation shows beside the pages.

import { api } from '../../kit/api.js';
import { rememberConsoles } from '../../kit/consoles.js';
import { session } from '../../kit/session.js';
import { archiveCauses } from '../backups/words.js';
import { healthCauses } from '../brokers/health.js';
import { worstGroups } from '../groups/load.js';
import { isTrouble } from '../groups/outlook.js';
import { mirrorCauses } from '../mirrors/words.js';
import { longTransactions } from '../transactions/long.js';

/** @import { Problems } from '../../frame/navigation.js' */
/** @import { Cause } from '../../kit/layout.js' */

/** A request that fails counts nothing: the pages show its error. @param {AbortSignal} signal @returns {Promise<Problems>} */
export default async function problems(signal) {
  const [health, groups, queues, transactions] = await Promise.all([
    // A denied request would appear among the denials and in the audit log.
    session().allowed.includes('describe') ? loadHealth(signal).catch(() => undefined) : undefined,
    worstGroups(signal).catch(() => undefined),
    api.get('/queues', { query: { sort: '-stalled_partitions' }, signal }).catch(() => undefined),
    longTransactions(signal).catch(() => undefined),
  ]);
  return {
    brokers: counted(health ? healthCauses(health) : []),
    backups: counted(archiveCauses(health?.archive)),
    mirrors: counted(mirrorCauses(health)),
    groups: { level: 'warn', count: groups?.items.filter(({ outlook }) => isTrouble(outlook)).length ?? 0 },
    queues: { level: 'warn', count: queues?.items.filter(({ figures }) => figures?.stalled_partitions).length ?? 0 },
    transactions: { level: 'warn', count: transactions?.total ?? 0 },
  };
}

/** @param {AbortSignal} signal */
async function loadHealth(signal) {
  const health = await api.get('/cluster/health', { signal });
  rememberConsoles(health.brokers);
  return health;
}

/** @param {Cause[]} found @returns {Problems[string]} */
function counted(found) {
  return { level: found.some(({ level }) => level === 'bad') ? 'bad' : 'warn', count: found.length };
}
