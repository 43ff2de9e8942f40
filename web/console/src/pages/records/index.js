// The tab Records of a topic.

import { ApiError, api } from '../../kit/api.js';
import { button } from '../../kit/controls.js';
import { refusal } from '../../kit/session.js';
import { commandLine } from '../../kit/shell.js';
import { empty } from '../../kit/states.js';
import { pollTopic, topicPage } from '../topics/heading.js';
import { hasKeyIndex } from '../topics/key-index.js';
import { isWritable } from '../topics/writers.js';
import { RecordBrowser } from './browser.js';
import { erasureWatch } from './erased.js';
import { curl } from './tools.js';

/** @import { Page } from '../../kit/page.js' */
/** @import { Topic } from '../topics/heading.js' */

/** @param {Page} page */
export default function records(page) {
  const [name = ''] = page.path;
  const described = pollTopic(page, name, () => browser.forget());
  const isReadOnly = () => Boolean(described.data && !described.data.internal && !isWritable(described.data));
  const isIndexed = () => Boolean(described.data && hasKeyIndex(described.data));
  const browser = new RecordBrowser(page, name, {
    placeholder: () => (isIndexed() ? 'key = ada for its history, or a word' : 'A word, or value.total > 100'),
    isReadOnly,
    empty: () => (isReadOnly() ? empty('No records yet') : empty(
      'No records yet',
      'New records appear here as they are written. Use Produce, or run one of these:',
      `echo hello | ${isIndexed() ? commandLine('key append', [name, 'ada']) : commandLine('produce', [name])}`,
      curl('-d', 'hello', api.url('/topics/{topic}/value', { path: { topic: name }, query: { key: isIndexed() ? 'ada' : null } })),
    )),
  });
  const options = {
    changed: () => browser.reload(),
    action: (/** @type {Topic} */ topic) => isWritable(topic) && button(
      'Produce…',
      () => browser.produce(),
      { main: true, disabled: refusal(topic.allowed, { operation: 'write', topic: name }) },
    ),
  };
  const watch = erasureWatch(page.signal, () => browser.forget());
  let wasRefused = false;
  return () => {
    if (described.data) watch(described.data, described.at);
    // A refused read is not repeated by itself, so it begins again when the permission arrives, or the topic is back.
    const isRefused = (described.error instanceof ApiError && [403, 404].includes(described.error.status))
      || described.data?.allowed.includes('read') === false;
    if (wasRefused && !isRefused) queueMicrotask(() => browser.reload());
    wasRefused = isRefused;
    return topicPage(page, described, (topic) => browser.view(topic.partitions), options);
  };
}
