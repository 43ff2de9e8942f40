// Shows the records that a topic has lost, and offers to acknowledge the loss.

import { href } from '../../kit/address.js';
import { api } from '../../kit/api.js';
import { button } from '../../kit/controls.js';
import { change } from '../../kit/dialog.js';
import { h } from '../../kit/dom.js';
import { plural } from '../../kit/format.js';
import { cardWith, causes, flag } from '../../kit/layout.js';
import { refusal } from '../../kit/session.js';
import { commandLine } from '../../kit/shell.js';
import { table } from '../../kit/table.js';
import { shown } from '../../kit/text.js';
import { hasKeyIndex } from './key-index.js';

/** @import { Schemas } from '../../kit/api.js' */
/** @import { Topic } from './heading.js' */

/** @type {Record<string, string>} */
const CAUSES = {
  restore: 'A restore',
  recovery: 'A recovery',
  aborted: 'A recovery',
  promotion: 'A forced promotion',
  skip: 'Deleted before they were copied',
  source: 'Lost by the source',
  merged: 'Several losses',
};

/** @param {Topic} topic */
function rangesOf({ partitions }) {
  return partitions.flatMap(({ lost }) => lost ?? []).filter(({ acknowledged, expired }) => !(acknowledged && expired));
}

/** Warns on every tab until the loss is acknowledged. @param {Topic} topic @param {string} tab */
export function lossNotice(topic, tab) {
  const open = rangesOf(topic).filter(({ acknowledged, expired }) => !acknowledged && !expired);
  const [first] = open;
  return first && causes([{
    level: 'warn',
    title: open.length > 1 ? `This topic has lost records in ${open.length} places.` : `Partition ${first.partition} has lost ${first.text}.`,
    text: hasKeyIndex(topic) ? 'A missing key may not count as absent until the loss is acknowledged.' : 'Readers go on without these records.',
    action: tab === 'partitions' ? undefined : ['Show lost records', href(['topics', topic.name, 'partitions'])],
  }]);
}

/** @param {Topic} topic */
export function lossesCard(topic) {
  const ranges = rangesOf(topic);
  const disabled = refusal(topic.allowed, { operation: 'alter', topic: topic.name });
  const action = ranges.some(({ acknowledged }) => !acknowledged) && button('Acknowledge…', () => acknowledge(topic), { disabled });
  return ranges.length > 0 && cardWith('Lost records', action, table(ranges, {
    label: 'Lost records',
    key: (range) => `${range.partition}/${range.text}/${range.at_ms}`,
    columns: [
      { title: 'Partition', cell: ({ partition }) => partition },
      { title: 'Lost', cell: ({ text }) => text },
      { title: 'Cause', wide: true, cell: ({ cause }) => CAUSES[cause] ?? cause },
      { title: 'State', cell: stateCell },
    ],
  }));
}

/** @param {Schemas['LostRange']} range */
function stateCell({ acknowledged, expired }) {
  if (expired) return 'Before the first offset';
  return acknowledged ? 'Acknowledged' : flag('warn', 'Not acknowledged');
}

/** @param {Topic} topic */
function acknowledge({ name }) {
  const path = { topic: name };
  return change({
    title: `Acknowledge the loss in ${name}`,
    verb: 'Acknowledge loss',
    danger: true,
    plan: (_, signal) => api.post('/topics/{topic}/acknowledge-loss', { path, query: { dry_run: true }, signal }),
    showPlan: ({ lost }) => h('p', h('b', `This accepts ${plural(lost.length, 'lost range')}, and cannot be undone. `),
      'Keys without a record count as absent again, so a lost key can be created a second time. Histories stay incomplete.'),
    command: () => commandLine('topic acknowledge-loss', [name]),
    run: () => api.post('/topics/{topic}/acknowledge-loss', { path }),
    done: () => `Acknowledged the loss in ${shown(name)}`,
  });
}
