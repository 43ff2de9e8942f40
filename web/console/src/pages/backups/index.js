// The page Backups: the recovery point, what waits for upload, and the backups with their holds.

import { api } from '../../kit/api.js';
import { button, menu } from '../../kit/controls.js';
import { h } from '../../kit/dom.js';
import { bytes, count, duration, plural, time } from '../../kit/format.js';
import { card, causes, facts, flag, header, updated } from '../../kit/layout.js';
import { isRestricted, refusal, session } from '../../kit/session.js';
import { commandLine } from '../../kit/shell.js';
import { empty, loaded } from '../../kit/states.js';
import { localTable, table } from '../../kit/table.js';
import { prose } from '../../kit/prose.js';
import { shown } from '../../kit/text.js';
import { createBackup, enableArchive, releaseHold, restoreTopic, verifyBackup } from './changes.js';
import { ageOf, archiveCauses, someOf, step, waiting, without } from './words.js';

/** @import { Schemas } from '../../kit/api.js' */
/** @import { Page } from '../../kit/page.js' */
/** @typedef {Schemas['Archive']} Archive */

/** A list costs requests to the archive, for which clouds charge. It is loaded this often, and after each new backup. */
const LIST_EVERY_MS = 120_000;
const need = { operation: 'describe' };
const key = () => '';

// Each returns the reason why the user may not press a button, if there is one.
const needsAlter = () => refusal(session().allowed, { operation: 'alter' });
const needsAdmin = () => isRestricted() && 'This needs the role admin.';

/** @param {Page} page */
export default function backups(page) {
  /** @type {Archive | undefined} */
  let latest;
  const list = page.poll(async (signal) => (latest?.enabled ? api.get('/backups', { signal }) : null), { key, every: LIST_EVERY_MS });
  const status = page.poll(async (signal) => {
    const before = latest;
    latest = await api.get('/archive', { signal });
    const isOutdated = latest.enabled !== before?.enabled || latest.newest?.number !== before.newest?.number
      || latest.backups_damaged !== before.backups_damaged;
    if (isOutdated) list.refresh();
    return latest;
  }, { key });
  return () => {
    const { data } = status;
    if (!data?.enabled) return [header('Backups', {}, updated(status), data?.url && enableButton()), card(null, loaded(status, notEnabled, { need }))];
    const holds = list.data?.holds ?? [];
    return [
      header('Backups', { facts: shown(data.url ?? '') }, updated(status),
        button('Restore a topic…', () => restoreTopic(), { disabled: needsAdmin() }),
        button('Take a backup…', createBackup, { main: true, disabled: needsAlter() })),
      causes(archiveCauses(data).map((cause) => ({ ...cause, action: undefined }))),
      h('div.two', card('Archive', loaded(status, details, { need })), card('Uploads', uploads(data))),
      card('Backups', loaded({ ...list, data: list.data ?? undefined }, (listed) => backupTable(page, listed), { need })),
      holds.length > 0 && card('Holds', holdTable(holds, data)),
    ];
  };
}

function enableButton() {
  return button('Enable the archive…', enableArchive, { main: true, disabled: needsAdmin() });
}

/** @param {Archive} archive */
function notEnabled({ url }) {
  return url === null
    ? empty('This cluster takes no backups', 'Set archive.url to a directory or a bucket on every broker, restart them, and run:', commandLine('archive enable', []))
    : empty('This cluster takes no backups yet', 'Enable the archive. To fill this cluster from a backup instead, list those in the archive:', commandLine('cluster restore', []));
}

/** @param {Archive} archive */
function details(archive) {
  const { newest_complete: backup, backup_age_ms: age, topics_not_archived: left } = archive;
  return facts([
    archive.restore && ['Restore', shown(step(archive.restore))],
    ['Recovery point', backup && age !== null ? [ageOf(age), h('span.dim', ` · ${time(backup.at)}`)] : withoutRecoveryPoint(archive)],
    ['Waiting for upload', waiting(archive)],
    ['Schedule', `Every ${duration(archive.interval_ms)}, kept for ${duration(archive.retention_ms)}`],
    ['Topics', [`${count(archive.topics_archived)} archived`, left > 0 && h('span.dim', ` · ${count(left)} not, and empty after a restore: ${someOf(archive.not_archived, left)}`)]],
    ['Files checked', archive.checked_at === null ? 'Not yet by this controller' : time(archive.checked_at)],
    archive.backups_damaged > 0 && ['Damaged', flag('warn', `${plural(archive.backups_damaged, 'backup lacks', 'backups lack')} files`)],
    archive.swept_at !== null && ['Last sweep', time(archive.swept_at)],
    ['Cluster', h('span.m', archive.cluster_id)],
  ]);
}

/** @param {Archive} archive */
function withoutRecoveryPoint({ newest, backup_error: error }) {
  if (newest) return 'No backup is complete';
  return error === null ? 'Not known yet' : 'Unknown: the controller cannot read the archive';
}

/** @param {Archive} archive */
function uploads({ brokers }) {
  return table(brokers, {
    label: 'Uploads',
    key: ({ id }) => id,
    columns: [
      { title: 'Broker', cell: ({ id }) => id },
      { title: 'State', cell: ({ answered, error }) => (answered && error === null ? 'In order' : flag('warn', answered ? 'Failing' : 'No answer')) },
      { title: 'Waiting', right: true, cell: (broker) => bytes(broker.answered ? broker.pending_bytes : null) },
      { title: 'Stored', right: true, wide: true, cell: (broker) => bytes(broker.answered ? broker.stored_bytes : null) },
    ],
  });
}

/** @param {Page} page @param {Schemas['BackupList']} listed */
function backupTable(page, listed) {
  return [
    listed.unreadable.map((text) => h('p.notice.is-warn', flag('warn'), h('span', prose(text)))),
    localTable(page, listed.backups, {
      label: 'Backups',
      sort: '-number',
      key: ({ number }) => number,
      empty: empty('No backups yet'),
      columns: [
        { title: 'Backup', sort: 'number', by: ({ number }) => number, cell: ({ number }) => number },
        { title: 'Recovery point', cell: ({ at, unreadable }) => (unreadable ? 'Unknown' : time(at)) },
        { title: 'State', cell: (backup) => (backup.partial === null ? `Complete${without(backup)}` : flag('warn', `Partial: ${shown(backup.partial)}${without(backup)}`)) },
        { title: 'Content', wide: true, cell: ({ topics, partitions, unreadable }) => !unreadable && `${plural(topics, 'topic')}, ${plural(partitions, 'partition')}` },
        { title: 'Size', right: true, wide: true, cell: (backup) => bytes(backup.unreadable ? null : backup.bytes) },
        { title: '', right: true, wide: true, cell: ({ number }) => backupMenu(number) },
      ],
    }),
  ];
}

/** @param {number} number */
function backupMenu(number) {
  return menu('Actions', [
    ['Verify…', () => verifyBackup(number), { disabled: needsAlter() }],
    ['Restore a topic from it…', () => restoreTopic(number), { disabled: needsAdmin() }],
  ], { label: `Actions for backup ${number}` });
}

/** @param {Schemas['Hold'][]} holds @param {Archive} archive */
function holdTable(holds, { cluster_id: own }) {
  /** @param {Schemas['Hold']} hold */
  const release = (hold) => button('Release…', () => releaseHold(hold), { danger: true, disabled: needsAdmin(), label: `Release ${hold.name}` });
  return table(holds, {
    label: 'Holds',
    key: ({ name }) => name,
    columns: [
      { title: 'Backup', cell: ({ backup }) => backup },
      { title: 'Kept for', cell: ({ holder_id: holder, topic }) => (holder === own && topic !== null ? `Topic ${shown(topic)}` : `Cluster ${holder}`) },
      { title: 'Since', wide: true, cell: ({ at }) => time(at) },
      // This cluster releases its own holds when it no longer needs them.
      { title: '', right: true, wide: true, cell: (hold) => hold.holder_id !== own && release(hold) },
    ],
  });
}
