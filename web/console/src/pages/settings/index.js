// The page Settings: the configuration of the cluster.

import { api } from '../../kit/api.js';
import { filterBox } from '../../kit/controls.js';
import { h } from '../../kit/dom.js';
import { card, cardWith, header } from '../../kit/layout.js';
import { refusal } from '../../kit/session.js';
import { commandLine } from '../../kit/shell.js';
import { loaded } from '../../kit/states.js';
import { settingsTable } from './table.js';

/** @import { Page } from '../../kit/page.js' */
/** @import { Owner } from './table.js' */

/** @param {Page} page */
export default function settings(page) {
  const config = page.poll((signal) => api.get('/cluster/config', { signal }), { key: () => '' });
  const need = { operation: 'describe-configs' };
  return () => [
    header('Settings', { facts: 'All brokers apply a change at once' }, filterBox(page)),
    (config.data ? loaded(config, sections, { need }) : card(null, loaded(config, sections, { need }))),
  ];

  /** @param {NonNullable<typeof config.data>} data */
  function sections({ configs, allowed }) {
    /** @type {Owner} */
    const owner = {
      source: 'cluster',
      refusal: refusal(allowed, { operation: 'alter-configs' }),
      save: (body, dryRun) => api.patch('/cluster/config', { query: { dry_run: dryRun }, body }),
      command: ({ set = {}, unset, accept_loss: yes }) => (unset
        ? commandLine('cluster config unset', unset, { yes })
        : commandLine('cluster config set', Object.entries(set).map((pair) => pair.join('=')), { yes })),
    };
    const of = (/** @type {boolean} */ topics) => settingsTable(page, configs.filter(({ key }) => key.startsWith('topic.') === topics), owner);
    return [
      card('Cluster', of(false)),
      cardWith('Defaults for topics', h('span.dim.wide', 'They apply to every topic without a value of its own'), of(true)),
    ];
  }
}
