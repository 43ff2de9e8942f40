// The console's pages, in the order of the navigation. A page is an entry here and a folder in pages/.

import { manualHref } from './kit/manual.js';

/** @import { Child } from './kit/dom.js' */
/** @import { Page } from './kit/page.js' */
/**
 * @typedef {object} Entry
 * @property {string} name The first segment of the page's addresses.
 * @property {string} title
 * @property {string} [section] The heading above it in the navigation.
 * @property {(path: string[]) => string} [help] Returns the link to its chapter of the manual, for the segments after `name`.
 * @property {(path: string[]) => Promise<{ default: (page: Page) => () => Child }>} load
 *   Imports the module for the segments after `name`. Its default export runs once, and returns the page's view.
 */

/** @type {Entry[]} */
export const PAGES = [
  {
    name: 'overview',
    title: 'Overview',
    help: () => manualHref('operate/console'),
    load: () => import('./pages/overview/index.js'),
  },
  {
    name: 'topics',
    title: 'Topics',
    section: 'Data',
    help: (path) => (path.length === 1 ? manualHref('operate/console', 'records') : manualHref('start/concepts')),
    load: (path) => (path.length === 1 ? import('./pages/records/index.js') : import('./pages/topics/index.js')),
  },
  {
    name: 'sql',
    title: 'SQL',
    section: 'Data',
    help: () => manualHref('build/sql'),
    load: () => import('./pages/sql/index.js'),
  },
  {
    name: 'schemas',
    title: 'Schemas',
    section: 'Data',
    help: () => manualHref('build/schemas'),
    load: () => import('./pages/schemas/index.js'),
  },
  {
    name: 'groups',
    title: 'Groups',
    section: 'Data',
    help: () => manualHref('operate/console', 'groups'),
    load: () => import('./pages/groups/index.js'),
  },
  {
    name: 'queues',
    title: 'Queues',
    section: 'Data',
    help: () => manualHref('build/queues'),
    load: () => import('./pages/queues/index.js'),
  },
  {
    name: 'pipes',
    title: 'Pipes',
    section: 'Data',
    help: () => manualHref('build/pipes'),
    load: () => import('./pages/pipes/index.js'),
  },
  {
    name: 'transactions',
    title: 'Transactions',
    section: 'Data',
    help: () => manualHref('build/guarantees', 'writing-together-transactions'),
    load: () => import('./pages/transactions/index.js'),
  },
  {
    name: 'erasures',
    title: 'Erasures',
    section: 'Data',
    help: () => manualHref('operate/erasing'),
    load: () => import('./pages/erasures/index.js'),
  },
  {
    name: 'deleted',
    title: 'Deleted',
    section: 'Data',
    help: () => manualHref('operate/undeleting'),
    load: () => import('./pages/deleted/index.js'),
  },
  {
    name: 'brokers',
    title: 'Brokers',
    section: 'Cluster',
    help: () => manualHref('operate/cluster'),
    load: () => import('./pages/brokers/index.js'),
  },
  {
    name: 'replicas',
    title: 'Replicas',
    section: 'Cluster',
    help: () => manualHref('operate/cluster', 'move-partitions'),
    load: () => import('./pages/replicas/index.js'),
  },
  {
    name: 'autopilot',
    title: 'Autopilot',
    section: 'Cluster',
    help: () => manualHref('operate/autopilot'),
    load: () => import('./pages/autopilot/index.js'),
  },
  {
    name: 'backups',
    title: 'Backups',
    section: 'Cluster',
    help: () => manualHref('operate/backup'),
    load: () => import('./pages/backups/index.js'),
  },
  {
    name: 'mirrors',
    title: 'Mirrors',
    section: 'Cluster',
    help: () => manualHref('operate/mirroring'),
    load: () => import('./pages/mirrors/index.js'),
  },
  {
    name: 'settings',
    title: 'Settings',
    section: 'Cluster',
    help: () => manualHref('reference/configuration', 'the-cluster'),
    load: () => import('./pages/settings/index.js'),
  },
  {
    name: 'spaces',
    title: 'Spaces',
    section: 'Access',
    help: () => manualHref('operate/teams'),
    load: () => import('./pages/spaces/index.js'),
  },
  {
    name: 'users',
    title: 'Users',
    section: 'Access',
    help: () => manualHref('operate/security', 'logins'),
    load: () => import('./pages/users/index.js'),
  },
  {
    name: 'permissions',
    title: 'Permissions',
    section: 'Access',
    help: () => manualHref('operate/security', 'permissions'),
    load: () => import('./pages/permissions/index.js'),
  },
  {
    name: 'audit',
    title: 'Audit log',
    section: 'Access',
    help: () => manualHref('operate/security', 'audit-log'),
    load: () => import('./pages/audit/index.js'),
  },
  { name: 'manual', title: 'Manual', load: () => import('./pages/manual/index.js') },
];
