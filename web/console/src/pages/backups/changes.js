// The dialogs that enable the archive, take and verify a backup, restore a topic, and release a hold.

import { href } from '../../kit/address.js';
import { api } from '../../kit/api.js';
import { change } from '../../kit/dialog.js';
import { h } from '../../kit/dom.js';
import { check, field } from '../../kit/fields.js';
import { bytes, count, plural, time } from '../../kit/format.js';
import { flag } from '../../kit/layout.js';
import { commandLine } from '../../kit/shell.js';
import { table } from '../../kit/table.js';
import { prose } from '../../kit/prose.js';
import { shown } from '../../kit/text.js';
import { without } from './words.js';

/** @import { Schemas } from '../../kit/api.js' */
/** @import { Values } from '../../kit/dialog.js' */

export function enableArchive() {
  return change({
    title: 'Enable the archive',
    verb: 'Enable archive',
    intro: 'All topics that do not say otherwise are uploaded, and backups begin.',
    command: () => commandLine('archive enable', []),
    plan: (_, signal) => api.post('/archive/enable', { query: { dry_run: true }, signal }),
    showPlan: ({ brokers, url }) => h('p', `${plural(brokers.length, 'broker')} can use `, h('span.m', shown(url)), '.'),
    run: () => api.post('/archive/enable'),
    done: () => 'The archive is enabled',
  });
}

export function createBackup() {
  return change({
    title: 'Take a backup',
    verb: 'Take backup',
    intro: 'It has all records of archived topics that are committed by now. Clients continue to work.',
    command: () => commandLine('backup create', []),
    run: () => api.post('/backups'),
    done: (backup) => (backup.partial === null
      ? `Backup ${backup.number} is complete${without(backup)}`
      : h('p', flag('warn', `Backup ${backup.number} is only partial.`), ' ', prose(backup.partial + without(backup)))),
  });
}

/** @param {number} backup */
export function verifyBackup(backup) {
  return change({
    title: `Verify backup ${backup}`,
    verb: 'Verify backup',
    intro: 'Checks that the archive has every object that the backup needs.',
    fields: () => check('Read every object', 'read', { hint: 'Also compares the checksums. This downloads the whole backup.' }),
    command: ({ read }) => commandLine('backup verify', [backup], { read: Boolean(read) }),
    run: ({ read }) => api.post('/backups/verify', { body: { backup, read: Boolean(read) } }),
    done: (found) => (found.faults_total === 0
      ? h('p', `No fault was found in ${plural(found.objects, 'object')} of ${bytes(found.bytes)}.`)
      : faults(found)),
  });
}

/** @param {Schemas['Verification']} found */
function faults(found) {
  return [
    h('p', flag('bad', `${plural(found.faults_total, 'object is', 'objects are')} missing or damaged.`)),
    table(found.faults, {
      label: 'Faults',
      key: ({ object }) => object,
      columns: [
        { title: 'Partition', cell: ({ topic, partition }) => (topic === null ? 'The backup itself' : `${shown(topic)}/${partition}`) },
        { title: 'Offsets', cell: (fault) => fault.topic !== null && `${fault.first_offset} to before ${fault.end_offset}` },
        { title: 'Fault', cell: ({ what }) => shown(what) },
      ],
    }),
  ];
}

/** @param {number} [backup] By default the newest that has the topic. */
export function restoreTopic(backup) {
  /** @param {Values} values @param {number | undefined} number */
  const request = ({ topic = '', name, groups, skip }, number) => ({
    path: { topic },
    body: { backup: number, as: name || undefined, with_groups: Boolean(groups), skip_lost: Boolean(skip) },
  });
  return change({
    title: backup === undefined ? 'Restore a topic' : `Restore a topic from backup ${backup}`,
    verb: 'Restore topic',
    intro: 'Creates a topic with the records and settings of the backup. No existing topic is changed.',
    fields: () => [
      field('Topic in the backup', 'topic', { required: true }),
      field('New name', 'name', { hint: 'Needed if the topic still exists.' }),
      check('Restore the offsets of its groups', 'groups', { hint: 'Stop their consumers first.' }),
      check('Go on past lost files', 'skip', { hint: 'Saves all that is left, and names the offsets that are gone.' }),
    ],
    command: ({ topic, name, groups, skip }, plan) => commandLine('topic restore', [topic || 'TOPIC'], {
      backup: plan?.backup.number ?? backup, as: name, 'with-groups': Boolean(groups), 'skip-lost': Boolean(skip),
    }),
    plan: (values, signal) => api.post('/topics/{topic}/restore', { ...request(values, backup), query: { dry_run: true }, signal }),
    showPlan: (/** @type {Schemas['Restore']} */ plan) => [
      plan.topics.map(({ partitions, records }) => (
        h('p', `Backup ${plan.backup.number} of ${time(plan.backup.at)} has ${count(records)} records in ${plural(partitions, 'partition')}.`))),
      caveats(plan),
    ],
    run: (values, plan) => api.post('/topics/{topic}/restore', request(values, plan.backup.number)),
    done: (restored) => [
      restored.topics.map(({ name }) => h('p', 'The topic ', h('a.link', { href: href(['topics', name]) }, shown(name)), ' is restored.')),
      caveats(restored),
    ],
  });
}

/** @param {Schemas['Restore']} restore */
function caveats({ topics, warnings }) {
  const lost = topics.flatMap((topic) => topic.lost).map(({ partition, first_offset: first, end_offset: end }) => (
    `Partition ${partition} has lost ${end === null ? `any offsets from ${first} on` : `the offsets from ${first} to before ${end}`}.`));
  return [...lost, ...warnings.map((warning) => prose(warning))].map((text) => h('p.warn', text));
}

/** @param {Schemas['Hold']} hold */
export function releaseHold({ name, holder_id: holder }) {
  /** @param {Values} values */
  const request = ({ force }) => ({ path: { hold: name }, query: { force: force ? true : undefined } });
  return change({
    title: `Release hold ${name}`,
    verb: 'Release hold',
    danger: true,
    intro: `If cluster ${shown(holder)} still runs, it loses the records that it has restored.`,
    fields: () => check('Even if that cluster has made a backup lately', 'force'),
    command: ({ force }) => commandLine('backup release', [name], { force: Boolean(force) }),
    plan: (values, signal) => api.delete('/holds/{hold}', { path: { hold: name }, query: { ...request(values).query, dry_run: true }, signal }),
    showPlan: ({ holder_backup_at: at }) => h('p', at === null ? 'That cluster has no backups.' : `Its last backup is from ${time(at)}.`),
    confirm: 'release',
    run: (values) => api.delete('/holds/{hold}', request(values)),
    done: () => 'The hold is released',
  });
}
