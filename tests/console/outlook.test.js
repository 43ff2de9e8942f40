// How a group is judged and described, and how the form of a reset is read.

import assert from 'node:assert/strict';

import { outlook, standing, stragglers } from '../../web/console/src/pages/groups/outlook.js';
import { resetCommand, resetEffect, resetRequest } from '../../web/console/src/pages/groups/reset.js';
import { diagnosis, groupCauses, outlookText } from '../../web/console/src/pages/groups/words.js';
import { unit } from './support/harness.js';

const STEP_MS = 30_000;

/** Judges a group whose lag, lag in seconds and rate of reading were these, every 30 s. */
function judge(members, lags, seconds, reads) {
  const points = (values) => values.map((value, index) => [index * STEP_MS, value]);
  const course = { lag: points(lags), lagSeconds: points(seconds), read: points(reads) };
  return outlook({ members, lag: lags.at(-1), lag_seconds: seconds.at(-1) }, course);
}

const six = (value) => Array(6).fill(value);
const rising = (first, step) => six(0).map((_, index) => first + index * step);

unit('a group is judged by the trend of its lag', () => {
  for (const [expected, ...facts] of [
    ['steady', 2, [100, 400, 50, 300, 500, 900], [1, 4, 0, 3, 5, 9], six(100)],
    ['behind', 2, rising(0, 1500), rising(0, 10), six(100)],
    ['catching', 2, rising(9000, -1500), rising(90, -10), six(150)],
    ['stuck', 2, rising(0, 3000), rising(0, 30), [100, 0, 0, 0, 0, 0]],
    ['stopped', 0, rising(0, 3000), rising(0, 30), [100, 0, 0, 0, 0, 0]],
    ['stopped', 0, six(8000), rising(10, 30), six(0)],
    ['idle', 0, rising(9000, 3000), rising(900, 30), six(0)],
    // A reader that is delayed on purpose, with the noise of its commits.
    ['steady', 1, [60_000, 60_400, 59_900, 60_500, 60_000, 60_300], [600, 604, 599, 605, 600, 603], six(100)],
    // One stuck partition of a hundred.
    ['behind', 9, rising(0, 30), rising(0, 30), six(99)],
    // Few records are written lately, so only their age shows that the group is too slow.
    ['behind', 1, six(2000), rising(60, 12), six(7)],
    // One outlier, such as a rebalance.
    ['steady', 2, [4000, 4000, 4000, 4000, 4000, 9000], [40, 40, 40, 40, 40, 90], six(100)],
    // A script that commits over HTTP.
    ['behind', 0, rising(0, 1500), rising(0, 10), six(100)],
    ['unknown', 2, [null, null, null, null, 5000, 6000], [null, null, null, null, 50, 60], six(null)],
    ['unknown', 2, [0, 0, 0, 0, 0, null], [0, 0, 0, 0, 0, null], six(100)],
  ]) assert.equal(judge(...facts).kind, expected, JSON.stringify(facts));
});

unit('an outlook has the rates, the beginning of the trouble and the time to catch up', () => {
  const behind = judge(2, [0, 0, ...rising(0, 150_000)], [1, 2, ...rising(1, 10)], [14_000, 14_000, ...six(9000)]);
  assert.deepEqual(behind, { kind: 'behind', read: 9000, written: 14_000, since: 2 * STEP_MS });
  const [cause] = groupCauses([{ group: 'bill\u202eing', outlook: behind }]);
  assert.equal(`${cause.title} ${cause.text}`, 'Group bill\\u202eing has been falling behind since 00:01 UTC. It reads 9 k of 14 k records per second.');
  assert.equal(outlookText(judge(2, rising(13_500, -1500), rising(135, -15), six(150))), 'Caught up in 2 min');
  assert.equal(judge(2, rising(9000, 1500), rising(90, 10), six(100)).since, undefined);
});

unit('only three groups in trouble are named', () => {
  const groups = ['a', 'b', 'c', 'd', 'e'].map((group) => ({ group, outlook: { kind: 'stuck' } }));
  assert.equal(groupCauses([...groups, { group: 'f', outlook: { kind: 'idle' } }]).at(-1).title, '2 more groups do not keep up.');
});

unit('a partition that is far behind the others is named with its member', () => {
  const offset = (partition, seconds) => ({ topic: 't', partition, offset: 7, committed_at: 0, lag: seconds, lag_seconds: seconds, subscribed: true });
  const members = [{ member_id: 'm', client_id: 'worker', instance_id: '', host: '10.0.0.7', owned: [{ topic: 't', partition: 1 }] }];
  const group = { state: 'stable', members, offsets: [offset(0, 1), offset(1, 240), offset(2, 0)] };
  const [{ title, text, action }] = diagnosis(group, { kind: 'behind' }, 240_000);
  assert.equal(title, 'Partition 1 of t is 4 min behind, while most others keep up.');
  assert.equal(text, 'Member worker at 10.0.0.7 reads it, and last committed 4 min ago.');
  assert.equal(action[1], '#/topics/t?partition=1&from=7&order=oldest');

  const allLate = { ...group, offsets: [offset(0, 200), offset(1, 240), offset(2, 0)] };
  assert.deepEqual(stragglers(allLate.offsets), []);
  assert.match(diagnosis(allLate, { kind: 'behind', read: 1, written: 2 })[0].text, /1 member for 3 partitions, so more consumers/);
});

unit('the lag of a group is unknown if that of a partition is, and leaves out old subscriptions', () => {
  const offsets = [{ lag: 3, lag_seconds: 9, subscribed: true }, { lag: 4, lag_seconds: 2, subscribed: true }, { lag: null, lag_seconds: null, subscribed: false }];
  assert.deepEqual(standing({ members: [], offsets }), { members: 0, lag: 7, lag_seconds: 9 });
  assert.equal(standing({ members: [], offsets: offsets.map((offset) => ({ ...offset, subscribed: true })) }).lag, null);
});

unit('the form of a reset becomes a position', () => {
  for (const [values, expected] of [
    [{ where: 'end' }, 'g --to end'],
    [{ where: 'ago', amount: ' 1 h' }, 'g --to @-1h'],
    [{ where: 'time', moment: '2026-01-31T12:00' }, 'g --to @2026-01-31T12:00:00Z'],
    [{ where: 'last', amount: '5' }, 'g --to=-5'],
    [{ where: 'skip', amount: '1' }, 'g --shift-by 1'],
    [{ where: 'back', amount: '5' }, 'g --shift-by=-5'],
    [{ where: 'group', other: 'a b' }, "g --to 'group:a b'"],
    [{ where: 'offset', amount: '9007199254740993', topic: 't', partitions: '0, 3' }, 'g --to 9007199254740993 --topic t --partition 0 --partition 3'],
  ]) assert.equal(resetCommand('g', resetRequest(values)), `flowstone group seek ${expected}`);
  for (const values of [{ where: 'offset', amount: '-5' }, { where: 'offset', amount: '+1' }, { where: 'group' }, { where: 'last', amount: '1,000' }, { where: 'time' }, { where: 'end', partitions: 'x' }]) {
    assert.throws(() => resetRequest(values), JSON.stringify(values));
  }
  assert.equal(resetEffect([{ records: 1200 }, { records: -1 }, { records: 0 }]).text, '1,200 records will be skipped. 1 record will be read again.');
});
