// Finds the transactions that are open for so long that readers notice.

import { href } from '../../kit/address.js';
import { api } from '../../kit/api.js';
import { duration, plural } from '../../kit/format.js';
import { shown } from '../../kit/text.js';

/** @import { Schemas } from '../../kit/api.js' */
/** @import { Cause } from '../../kit/layout.js' */
/** @typedef {Schemas['TransactionSummary']} Summary */

const LONG_MS = 60_000;
const NAMED_MAX = 3;

/** Loads the oldest of them. @param {AbortSignal} signal */
export function longTransactions(signal) {
  return api.get('/transactions', { query: { hanging: `${LONG_MS / 1000}s`, sort: 'started_at', limit: NAMED_MAX }, signal });
}

/** Returns milliseconds, in whole seconds. @param {Summary} summary */
export function openFor({ started_at: started }) {
  return started === null ? null : Math.max(0, Math.floor((Date.now() - started) / 1000) * 1000);
}

/** @param {Summary} summary */
export function isLong(summary) {
  return (openFor(summary) ?? 0) >= LONG_MS;
}

/** @param {Summary[]} transactions @returns {Cause[]} */
export function transactionCauses(transactions) {
  return transactions.filter(isLong).slice(0, NAMED_MAX).map((summary) => {
    const left = Math.max(0, summary.timeout_ms - (openFor(summary) ?? 0));
    const end = summary.state === 'ongoing' ? `The cluster aborts it in ${duration(left)}.` : 'It ends once these have a leader.';
    return {
      level: 'warn',
      title: `Transaction ${shown(summary.transactional_id)} has been open for ${duration(openFor(summary))}.`,
      text: `Readers of committed records wait for it in ${plural(summary.partitions, 'partition')}. ${end}`,
      action: ['Show transaction', href(['transactions', summary.transactional_id])],
    };
  });
}
