// The page Topics: the list of all topics, or a tab of one. The tab Records is in ../records.

import { card } from '../../kit/layout.js';
import { empty } from '../../kit/states.js';
import { clientsTab } from './clients.js';
import { pollTopic, topicPage } from './heading.js';
import { topicList } from './list.js';
import { partitionsTab } from './partitions.js';
import { groupsTab, permissionsTab, settingsTab } from './tabs.js';

/** @import { Page } from '../../kit/page.js' */

const TABS = new Map([
  ['partitions', partitionsTab],
  ['groups', groupsTab],
  ['clients', clientsTab],
  ['settings', settingsTab],
  ['permissions', permissionsTab],
]);

/** @param {Page} page */
export default function topics(page) {
  const [name, tab = ''] = page.path;
  if (name === undefined) return topicList(page);
  const described = pollTopic(page, name);
  const view = TABS.get(tab)?.(page, name) ?? (() => card(null, empty('A topic has no such tab')));
  return () => topicPage(page, described, view);
}
