// Says in sentences how a group is doing, and why.

import { href } from '../../kit/address.js';
import { ago, clock, compact, duration, plural, zone } from '../../kit/format.js';
import { shown } from '../../kit/text.js';
import { isTrouble, stragglers } from './outlook.js';

/** @import { Schemas } from '../../kit/api.js' */
/** @import { Cause } from '../../kit/layout.js' */
/** @import { Outlook } from './outlook.js' */
/** @typedef {Schemas['GroupOffset']} Offset */

/** More groups in trouble are counted, not named. */
const NAMED_MAX = 3;

/** Writes a lag in seconds. @param {{ lag: number | null, lag_seconds: number | null }} of */
export function lagTime({ lag, lag_seconds: seconds }) {
  if (seconds === 0 && lag) return '< 1 s';
  return duration(seconds === null ? null : Number(seconds) * 1000);
}

/** Writes a forecast no more exactly than it is. @param {number} milliseconds */
export function roughly(milliseconds) {
  const unit = milliseconds < 60_000 ? 10_000 : milliseconds < 7_200_000 ? 60_000 : 3_600_000;
  return duration(Math.max(1, Math.round(milliseconds / unit)) * unit);
}

/** The outlook in two or three words. @param {Outlook} outlook */
export function outlookText({ kind, left = 0 }) {
  return {
    unknown: 'Not known',
    steady: 'Steady',
    idle: 'No members',
    stopped: 'Stopped',
    stuck: 'Stuck',
    behind: 'Falling behind',
    catching: `Caught up in ${roughly(left)}`,
  }[kind];
}

/** The causes for a page that lists many groups. @param {{ group: string, outlook: Outlook }[]} groups @returns {Cause[]} */
export function groupCauses(groups) {
  const troubled = groups.filter(({ outlook }) => isTrouble(outlook));
  /** @type {Cause[]} */
  const named = troubled.slice(0, NAMED_MAX).map(({ group, outlook }) => ({
    level: 'warn',
    ...trouble(`Group ${shown(group)}`, outlook),
    action: ['Show group', href(['groups', group])],
  }));
  const others = troubled.length - named.length;
  const title = `${plural(others, 'more group does', 'more groups do')} not keep up.`;
  return others > 0 ? [...named, { level: 'warn', title, action: ['Show groups', href(['groups'])] }] : named;
}

/** The causes for the page of one group, with advice. @param {Schemas['Group']} group @param {Outlook} outlook @returns {Cause[]} */
export function diagnosis(group, outlook, now = Date.now()) {
  const read = group.offsets.filter((offset) => offset.subscribed);
  const few = group.members.length > 0 && outlook.kind !== 'catching' ? stragglers(read) : [];
  /** @type {Cause[]} */
  const found = few.slice(0, NAMED_MAX).map((offset) => straggler(group, offset, now));
  if (found.length === 0 && isTrouble(outlook)) {
    const { title, text } = trouble('The group', outlook);
    const oldest = oldestUnread(read);
    const action = outlook.kind === 'stuck' && oldest ? ['Show next record', recordLink(oldest)] : undefined;
    found.push({ level: 'warn', title, text: `${text} ${advice(outlook, group.members.length, read.length)}`, action });
  }
  if (group.state === 'rebalancing') {
    found.push({ level: 'warn', title: 'The group is rebalancing.', text: 'If that does not end, look for a member that keeps restarting.' });
  }
  return found;
}

/** Returns the partition whose first unread record is the oldest. @param {Offset[]} offsets */
export function oldestUnread(offsets) {
  const unread = offsets.filter(({ lag, subscribed }) => subscribed && lag);
  return unread.toSorted((a, b) => Number(b.lag_seconds) - Number(a.lag_seconds))[0];
}

/** Returns the link to the first unread record of a partition. @param {Offset} offset */
export function recordLink({ topic, partition, offset }) {
  return href(['topics', topic], { partition, from: offset ?? 'start', order: 'oldest' });
}

/** Names a member as its operator knows it. @param {Schemas['GroupMember']} member */
export function memberName(member) {
  return shown(member.instance_id || member.client_id || member.member_id);
}

/** @param {string} subject @param {Outlook} outlook */
function trouble(subject, { kind, since, read, written }) {
  const from = since === undefined ? '' : ` since ${clock(since, 'minutes')} ${zone(since)}`;
  if (kind === 'stopped') return { title: `${subject} has no members.`, text: `It has read nothing${from}, and records are waiting.` };
  if (kind === 'stuck') return { title: `${subject} is stuck.`, text: `It has members, but has committed no progress${from}.` };
  const [reads, writes] = [compact(read), compact(written)];
  return {
    title: from ? `${subject} has been falling behind${from}.` : `${subject} is falling behind.`,
    text: Number(read) < Number(written) * 0.95
      ? `It reads ${reads} of ${writes} records per second.`
      : 'Its oldest unread record keeps getting older.',
  };
}

/** @param {Outlook} outlook @param {number} members @param {number} partitions */
function advice({ kind }, members, partitions) {
  if (kind === 'stopped') return 'Start its consumers.';
  if (kind === 'stuck') return 'See the logs of its consumers: they may fail on the next record.';
  return members < partitions
    ? `It has ${plural(members, 'member')} for ${plural(partitions, 'partition')}, so more consumers can share the work.`
    : 'More consumers would get no partition: make them faster, or add partitions.';
}

/** @param {Schemas['Group']} group @param {Offset} offset @param {number} now @returns {Cause} */
function straggler(group, offset, now) {
  const { topic, partition, committed_at: committed } = offset;
  const owner = group.members.find(({ owned }) => owned.some((it) => it.topic === topic && it.partition === partition));
  const commit = committed === null ? 'has not committed yet' : `last committed ${ago(committed, now)}`;
  const reader = owner ? `Member ${memberName(owner)} at ${shown(owner.host)} reads it, and ${commit}.` : 'No member reads it.';
  return {
    level: 'warn',
    title: `Partition ${partition} of ${shown(topic)} is ${lagTime(offset)} behind, while most others keep up.`,
    text: reader,
    action: ['Show next record', recordLink(offset)],
  };
}
