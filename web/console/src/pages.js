// The console's pages, in the order of the navigation. A page is a line here and a folder in pages/.

/** @import { Child } from './kit/dom.js' */
/** @import { Page } from './kit/page.js' */
/**
 * @typedef {object} Entry
 * @property {string} name The first segment of the page's addresses.
 * @property {string} title
 * @property {string} [section] The heading above it in the navigation.
 * @property {(path: string[]) => Promise<{ default: (page: Page) => () => Child }>} load
 *   Imports the module for the segments after `name`. Its default export runs once, and returns the page's view.
 */

/** @type {Entry[]} */
export const PAGES = [
  { name: 'overview', title: 'Overview', load: () => import('./pages/overview/index.js') },
  {
    name: 'topics',
    title: 'Topics',
    section: 'Data',
    load: (path) => (path.length === 1 ? import('./pages/records/index.js') : import('./pages/topics/index.js')),
  },
  { name: 'schemas', title: 'Schemas', section: 'Data', load: () => import('./pages/schemas/index.js') },
  { name: 'groups', title: 'Groups', section: 'Data', load: () => import('./pages/groups/index.js') },
  { name: 'queues', title: 'Queues', section: 'Data', load: () => import('./pages/queues/index.js') },
  { name: 'transactions', title: 'Transactions', section: 'Data', load: () => import('./pages/transactions/index.js') },
  { name: 'erasures', title: 'Erasures', section: 'Data', load: () => import('./pages/erasures/index.js') },
  { name: 'deleted', title: 'Deleted', section: 'Data', load: () => import('./pages/deleted/index.js') },
  { name: 'brokers', title: 'Brokers', section: 'Cluster', load: () => import('./pages/brokers/index.js') },
  { name: 'replicas', title: 'Replicas', section: 'Cluster', load: () => import('./pages/replicas/index.js') },
  { name: 'autopilot', title: 'Autopilot', section: 'Cluster', load: () => import('./pages/autopilot/index.js') },
  { name: 'backups', title: 'Backups', section: 'Cluster', load: () => import('./pages/backups/index.js') },
  { name: 'mirrors', title: 'Mirrors', section: 'Cluster', load: () => import('./pages/mirrors/index.js') },
  { name: 'settings', title: 'Settings', section: 'Cluster', load: () => import('./pages/settings/index.js') },
  { name: 'users', title: 'Users', section: 'Access', load: () => import('./pages/users/index.js') },
  { name: 'permissions', title: 'Permissions', section: 'Access', load: () => import('./pages/permissions/index.js') },
  { name: 'audit', title: 'Audit log', section: 'Access', load: () => import('./pages/audit/index.js') },
];
