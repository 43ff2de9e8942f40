// Says in words how long a move takes, who ordered it, and what a cancellation has done.

import { count, duration, plural } from '../../kit/format.js';
import { shown } from '../../kit/text.js';

/** @import { Schemas } from '../../kit/api.js' */

/** @type {Record<string, string>} */
const ORDERS = {
  autopilot: 'Autopilot',
  move: 'Move',
  kafka_reassignment: 'Kafka reassignment',
  drain: 'Drain',
  replace: 'Replacement of a broker',
  rebalance: 'Rebalance',
  replication_factor: 'Replication factor',
  lost_replica: 'Replacement of a lost replica',
  cancel: 'Cancellation',
};

/** @type {Record<string, string>} */
const NOT_CANCELLED = {
  adding: 'It only adds replicas. To undo that, move the partition to its former brokers.',
  past_return: 'It is past return. Wait until it is done, then move the partition back.',
  cancelled: 'It is cancelled already.',
};

/** @param {Schemas['Move']} move */
export function timeLeft({ stalled, left_ms: left }) {
  if (stalled) return 'Stalled';
  return left === null || left === undefined ? 'Unknown' : duration(Math.max(1, Math.round(Number(left) / 1000)) * 1000);
}

/** @param {Schemas['Move']} move */
export function orderedBy({ order, user, autopilot_rule: rule }) {
  const detail = rule ?? user;
  return order ? `${ORDERS[order] ?? shown(order)}${detail ? `: ${shown(detail)}` : ''}` : 'Unknown';
}

/** @param {Schemas['Move']} move */
export function whyNotCancelled({ phase }) {
  return NOT_CANCELLED[phase ?? ''];
}

/** @param {Schemas['CancelledMoves']} result */
export function cancelSummary({ moves, dry_run: isPlan }) {
  const number = (/** @type {string} */ wanted) => moves.filter(({ outcome }) => outcome === wanted).length;
  const other = (/** @type {string} */ outcome, /** @type {string} */ text) => number(outcome) > 0 && `${text}: ${count(number(outcome))}.`;
  return [
    `${isPlan ? 'This cancels' : 'Cancelled'} ${count(number('cancelled'))} of ${plural(moves.length, 'move')}.`,
    other('past_return', 'Past return'),
    other('only_adds', 'Only adding replicas'),
    other('failed', 'Failed'),
  ].filter(Boolean).join(' ');
}
