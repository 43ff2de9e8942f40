// The page Settings: the configuration of the cluster.

import { api } from '../../kit/api.js';
import { filterBox } from '../../kit/controls.js';
import { h } from '../../kit/dom.js';
import { plural } from '../../kit/format.js';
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
      save: async (body, dryRun) => {
        await checkReplicas(Number(body.set?.['default.replication.factor']));
        return api.patch('/cluster/config', { query: { dry_run: dryRun }, body });
      },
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

/** Throws if the cluster has too few brokers for this default. @param {number} replicas NaN if it does not change. */
async function checkReplicas(replicas) {
  if (Number.isNaN(replicas)) return;
  const { length } = (await api.get('/cluster')).brokers;
  if (replicas > length) throw new Error(`Each of ${replicas} replicas needs its own broker, and the cluster has ${plural(length, 'broker')}. Add brokers first.`);
}
