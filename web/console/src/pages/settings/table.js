// The table of settings, of the cluster, a topic or a queue, and the dialogs that change one.

import { button } from '../../kit/controls.js';
import { change } from '../../kit/dialog.js';
import { h, styles } from '../../kit/dom.js';
import { choice, field } from '../../kit/fields.js';
import { bytes, duration, plural } from '../../kit/format.js';
import { flag } from '../../kit/layout.js';
import { prose, withCode } from '../../kit/prose.js';
import { localTable } from '../../kit/table.js';
import { shown } from '../../kit/text.js';

/** @import { Schemas } from '../../kit/api.js' */
/** @import { Child } from '../../kit/dom.js' */
/** @import { Page } from '../../kit/page.js' */
/** @typedef {Schemas['Setting']} Setting */
/** @typedef {Schemas['RetentionLoss']} Loss */
/** @typedef {{ set?: Record<string, string>, unset?: string[], accept_loss?: boolean }} SettingsChange */
/**
 * @typedef {object} Owner The cluster, a topic or a queue.
 * @property {'cluster' | 'topic'} source The `source` of the values that it sets itself.
 * @property {string} [kind] What it is called, if `source` does not say so.
 * @property {string | undefined} refusal Why the user may not change them.
 * @property {(change: SettingsChange, dryRun: boolean) => Promise<{ configs: Setting[], losses?: Loss[], warning?: string }>} save
 * @property {(change: SettingsChange) => string} command
 * @property {(key: string) => Child} [remark] What the dialog that changes a setting says below its field.
 */

await styles(new URL('settings.css', import.meta.url));

/** A preview names this many topics that would lose records. */
const LOSSES_MAX = 8;
const SOURCES = { default: 'Default', cluster: 'Cluster', topic: 'Topic' };
const CHOICES = new Map(Object.entries({
  'security.access': ['open', 'observe', 'enforce'],
  'cleanup.policy': ['delete', 'compact', 'compact,delete'],
  'compression.type': ['producer', 'uncompressed', 'gzip', 'snappy', 'lz4', 'zstd'],
  'flowstone.flush': ['quorum', 'relaxed'],
  'flowstone.key.partitioner': ['murmur2', 'crc32', 'fnv1a'],
  'flowstone.order': ['none', 'key'],
  'flowstone.protected': ['true', 'false'],
  'flowstone.replication': ['direct', 'bucket'],
  'flowstone.schema.formats': ['ignore', 'check'],
  'flowstone.schema.key': ['none', 'id', 'full'],
  'flowstone.schema.subjects': ['topic', 'record', 'topic-record'],
  'flowstone.schema.value': ['none', 'id', 'full'],
  'message.timestamp.type': ['CreateTime', 'LogAppendTime'],
  'share.isolation.level': ['read_committed', 'read_uncommitted'],
}));

/** @param {Page} page @param {Setting[]} settings @param {Owner} owner */
export function settingsTable(page, settings, owner) {
  const disabled = owner.refusal;
  return h('div.settings', localTable(page, settings, {
    label: 'Settings',
    key: ({ key }) => key,
    text: ({ key, help }) => `${key} ${help}`,
    columns: [
      { title: 'Setting', cell: ({ key, help }) => h('div.wrap', h('code', key.split(/(?<=\.)/).map((part) => [part, h('wbr')])), h('small.dim.wide', withCode(help))) },
      { title: 'Value', cell: (setting) => h(setting.source === owner.source ? 'b' : 'span', { title: setting.value }, readable(setting)) },
      { title: 'Set by', wide: true, cell: ({ source }) => h('span', { class: source !== owner.source && 'dim' }, (source === owner.source && owner.kind) || SOURCES[source]) },
      {
        title: '',
        right: true,
        cell: (setting) => h('span.changes',
          setting.source === owner.source && button('Reset…', () => reset(setting, owner), { disabled, label: `Reset ${setting.key}` }),
          button('Change…', () => edit(setting, owner), { disabled, label: `Change ${setting.key}` })),
      },
    ],
  }));
}

/** Writes milliseconds and bytes with a larger unit. @param {Pick<Setting, 'key' | 'value'>} setting */
function readable({ key, value }) {
  const format = key.endsWith('.ms') ? duration : key.endsWith('.bytes') ? bytes : undefined;
  if (!format || !/^-?\d+$/.test(value)) return shown(value) || 'Not set';
  return value === '-1' || value === '9223372036854775807' ? 'No limit' : format(Number(value));
}

/** @param {Setting} setting @param {Owner} owner */
function edit(setting, owner) {
  const { key, value, help } = setting;
  const choices = CHOICES.get(key.replace(/^topic\./, ''));
  const hint = key.endsWith('.ms') ? 'Milliseconds, or with a unit: 30s, 12h, 7d.' : key.endsWith('.bytes') && 'Bytes, or with a unit: 500MB, 1GiB.';
  return change({
    ...steps(setting, owner, (values) => ({ set: { [key]: (values.value ?? '').trim() } })),
    title: `Change ${key}`,
    verb: 'Change setting',
    intro: h('p.dim', withCode(help)),
    fields: () => [choices?.includes(value)
      ? choice('Value', 'value', choices.map((name) => [name, name]), { value })
      : field('Value', 'value', { value, hint, required: true }), owner.remark?.(key)],
  });
}

/** @param {Setting} setting @param {Owner} owner */
function reset(setting, owner) {
  return change({ ...steps(setting, owner, () => ({ unset: [setting.key] })), title: `Reset ${setting.key}`, verb: 'Reset setting' });
}

/** @param {Setting} setting @param {Owner} owner @param {(values: Record<string, string>) => SettingsChange} changeOf */
function steps(setting, owner, changeOf) {
  /** @typedef {Record<string, string>} Values */
  /** @typedef {{ after: Setting, losses: Loss[], told?: string }} Plan */
  /** Accepts only a loss that the preview has shown. @param {Values} values @param {Plan} [plan] */
  const confirmed = (values, plan) => (plan?.losses.length ? { ...changeOf(values), accept_loss: true } : changeOf(values));
  return {
    command: (/** @type {Values} */ values, /** @type {Plan | undefined} */ plan) => owner.command(confirmed(values, plan)),
    plan: async (/** @type {Values} */ values) => {
      const { configs, losses = [], warning: told } = await owner.save(changeOf(values), true);
      return { after: configs.find(({ key }) => key === setting.key) ?? { ...setting, value: setting.default }, losses, told };
    },
    showPlan: (/** @type {Plan} */ { after, losses, told }) => {
      const danger = told ? prose(told) : warning(setting, after.value);
      return [
        h('p', `From ${readable(setting)} to `, h('b', readable(after)), '.'),
        danger && h('p.notice.is-warn', flag('warn'), h('span', danger)),
        lossList(losses),
      ];
    },
    run: (/** @type {Values} */ values, /** @type {Plan} */ plan) => owner.save(confirmed(values, plan), false),
    done: () => `${setting.key} was changed`,
  };
}

/** Names the topics that lose most, those that cannot be counted first. @param {Loss[]} losses */
function lossList(losses) {
  const size = (/** @type {Loss} */ { lost }) => Number(lost ?? Number.MAX_SAFE_INTEGER);
  const named = losses.toSorted((a, b) => size(b) - size(a)).slice(0, LOSSES_MAX);
  return [
    named.map(({ message }) => h('p', h('b', prose(message)))),
    named.length < losses.length && h('p', `And ${plural(losses.length - named.length, 'more topic')}.`),
  ];
}

/** Names what a change can cost. @param {Setting} setting @param {string} after */
function warning({ key, value: before }, after) {
  if (after === before) return undefined;
  const limit = (/** @type {string} */ value) => (value === '-1' ? Infinity : Number(value));
  switch (key.replace(/^topic\./, '')) {
    case 'retention.ms':
    case 'retention.bytes':
      return limit(after) < limit(before) && 'Records beyond the new limit will be deleted for good.';
    case 'local.retention.ms':
    case 'local.retention.bytes':
      return Number(after) >= 0 && `Only closed segments leave the disks. Keep ${key.replace('local.retention', 'segment')} well below this limit.`;
    case 'cleanup.policy':
      return 'Records that the new policy does not keep will be deleted for good.';
    case 'errors.deadletterqueue.topic.name':
      return after === '' && 'Records that the queue gives up will be dropped.';
    case 'flowstone.flush':
      return after === 'relaxed' && 'Acknowledged records can be lost if several brokers lose power together.';
    case 'security.access':
      return after === 'enforce'
        ? 'Clients without permission will be refused at once. You too, unless you are logged in as an administrator.'
        : before === 'enforce' && 'Clients on loopback, or of a broker with security.insecure, will be able to do everything.';
    default:
      return undefined;
  }
}
