//! Takes one backup on the controller: gives it a number, has the brokers write their files, and writes the manifest.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use flowstone_coordination::metadata::archive::BackupId;
use flowstone_coordination::metadata::commands::{ArchiveCommand, MetadataCommand, MetadataReply};
use flowstone_coordination::metadata::losses::Losses;
use flowstone_coordination::metadata::table::{METADATA_PARTITION, MetadataTable};
use flowstone_protocol::{BrokerId, ClusterId, Error, ErrorCode, Term, Timestamp, TopicPartition};
use flowstone_storage::injected_bugs::{Bug, is_injected};
use futures::future::{join, join_all};
use parking_lot::Mutex;

use super::broker_file::encode_metadata;
use super::capture::{Answers, Round};
use super::cluster::{Cluster, Report, Timing, deposed, report};
use super::compose::{compose, wanted};
use super::index::{Found, Index};
use super::manifest::{Manifest, Summary};
use super::participant::Participant;
use super::save::Saver;
use super::{expiry, keys, lacking};
use crate::env::{Env, blocking, timeout};
use crate::loss::known::KnownLosses;
use crate::loss::watch::Watch;
use crate::store::{Store, StoreError};

/// What a controller knows of its backups and sweeps.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// Since when this broker has been the controller of a cluster with an archive; `None` if it is not.
    pub since: Option<Timestamp>,
    /// The newest backup.
    pub newest: Option<Summary>,
    /// The newest backup that is complete.
    pub newest_complete: Option<Summary>,
    /// Number of the newest backup that this process has taken and no partition has missed; 0 if there is none.
    pub newest_whole: u64,
    /// Why the latest attempt at a backup has failed.
    pub backup_error: Option<String>,
    /// When the latest sweep ended.
    pub swept_at: Option<Timestamp>,
    /// Why the latest sweep has failed, or why sweeps are stopped, with the remedy.
    pub sweep_error: Option<String>,
    /// What the archive is known to have lost.
    pub losses: Arc<Losses>,
    /// Number of the lost objects and files that partitions or any kept backup need, without vanished manifests.
    pub objects_missing: u64,
    /// Time of the oldest kept backup.
    pub oldest_at: Option<Timestamp>,
    /// When a sweep or a check last compared all kept backups with the store.
    pub checked_at: Option<Timestamp>,
    /// Why the latest check has failed.
    pub check_error: Option<String>,
    /// Why the latest attempt to upload a lost object has failed.
    pub repair_error: Option<String>,
    /// The brokers whose files of the latest backup the controller has not found.
    pub strays: Vec<BrokerId>,
    /// Size of the objects that the latest sweep has left.
    pub stored_bytes: u64,
    /// Size of all objects that this process has deleted.
    pub swept_bytes: u64,
}

/// The latest attempt at a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Attempt {
    /// Its start, by [`Env::elapsed`].
    pub(super) began: Duration,
    /// Number of attempts in a row, up to this one, that have failed or were partial.
    pub(super) failures: u32,
}

/// A backup that has ended.
#[derive(Debug)]
pub(crate) struct Taken {
    pub(crate) manifest: Manifest,
    /// The metadata in the backup.
    pub(crate) table: MetadataTable,
    /// Keys of all files that brokers have written for the backup.
    pub(crate) files: Vec<String>,
    /// Partitions of which these files name every object that is in use.
    pub(crate) confirmed: BTreeSet<TopicPartition>,
    /// Partitions of archived topics that missed the backup.
    pub(crate) missing: Vec<TopicPartition>,
    /// The controller's term.
    term: Term,
}

/// Why a backup is taken.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Purpose<'a> {
    Plain,
    /// An operator has asked for it.
    ByHand,
    /// A sweep also wants to judge the objects of these partitions, which are not archived.
    Sweep(&'a BTreeSet<TopicPartition>),
    /// An operator has accepted the backups that this cluster had not begun.
    Adoption,
}

/// Proof that no other backup of this process runs.
pub(crate) type Turn<'a> = tokio::sync::MutexGuard<'a, ()>;

pub(crate) struct Controller {
    pub(super) here: Participant,
    turn: tokio::sync::Mutex<()>,
    /// Nothing awaits while this or a lock below is held.
    pub(crate) status: Mutex<Status>,
    pub(super) attempt: Mutex<Option<Attempt>>,
    /// Whether sweeps are stopped; see [`Manifest::shared_from`].
    pub(crate) is_shared: AtomicBool,
    /// The kept backups, newest first, as their index was last read or written.
    pub(crate) kept: Mutex<Vec<Summary>>,
    pub(crate) losses: KnownLosses,
    pub(crate) watch: Watch,
}

impl Controller {
    pub(super) fn new(saver: Saver) -> Self {
        let (turn, status, attempt, is_shared, kept, watch) = Default::default();
        let losses = KnownLosses::new(Arc::clone(&saver.cluster), Arc::clone(&saver.env), saver.timing.call);
        Self { here: Participant::new(saver), turn, status, attempt, is_shared, kept, losses, watch }
    }

    pub(crate) fn cluster(&self) -> &dyn Cluster {
        &*self.here.saver.cluster
    }

    pub(crate) fn timing(&self) -> Timing {
        self.here.saver.timing
    }

    /// Makes the next regular backup follow as soon as after a failure. With `is_promising`, earlier failures no longer
    /// delay it.
    pub(crate) fn hasten_backup(&self, is_promising: bool) {
        if let Some(attempt) = self.attempt.lock().as_mut().filter(|it| is_promising || it.failures == 0) {
            attempt.failures = 1;
        }
    }

    pub(crate) fn store(&self) -> &dyn Store {
        &*self.here.saver.store
    }

    pub(crate) fn env(&self) -> &dyn Env {
        &*self.here.saver.env
    }

    pub(crate) fn with_table<T>(&self, read: impl FnOnce(&MetadataTable) -> T) -> T {
        self.here.saver.cluster.table().with(read)
    }

    /// Returns the cluster's id, if this broker is its controller and sees its archive.
    pub(crate) fn check(&self) -> Result<ClusterId, Error> {
        if !self.here.saver.cluster.is_controller() {
            return Err(deposed());
        }
        let cluster = self.with_table(|table| table.archive().id().and(table.cluster_id())).ok_or_else(|| {
            Error::new(ErrorCode::InvalidConfig, "the archive is not enabled; run `flowstone archive enable` first")
        })?;
        self.here.saver.cluster.check_store().map(|()| cluster)
    }

    /// Waits until no backup of this process runs.
    pub(crate) async fn turn(&self) -> Turn<'_> {
        self.turn.lock().await
    }

    /// Takes a backup, and updates the status.
    pub(crate) async fn take(&self, _turn: &Turn<'_>, purpose: Purpose<'_>, progress: &Report) -> Result<Taken, Error> {
        let began = self.env().elapsed();
        let taken = self.try_take(purpose, progress).await;
        let mut attempt = self.attempt.lock();
        let is_complete = taken.as_ref().is_ok_and(|taken| taken.manifest.summary.is_complete());
        let failures = if is_complete { 0 } else { attempt.map_or(0, |it| it.failures).saturating_add(1) };
        *attempt = Some(Attempt { began, failures });
        self.status.lock().backup_error = taken.as_ref().err().map(|error| error.message.clone());
        match &taken {
            Ok(Taken { manifest, .. }) => {
                self.show(manifest.index());
                self.watch.backup_ended();
                let Summary { id, partial, missing, .. } = &manifest.summary;
                if *missing == 0 {
                    self.status.lock().newest_whole = id.number;
                }
                match is_complete {
                    true => tracing::debug!(number = id.number, "took a backup"),
                    false => tracing::info!(number = id.number, why = partial, "took a partial backup"),
                }
            }
            Err(error) if failures == 1 => tracing::warn!(%error, "a backup has failed; it is tried again"),
            Err(error) => tracing::debug!(%error, "a backup has failed again"),
        }
        taken
    }

    async fn try_take(&self, purpose: Purpose<'_>, progress: &Report) -> Result<Taken, Error> {
        let (store, env, timing) = (self.store(), self.env(), self.here.saver.timing);
        let (id, found) = self.begin().await?;
        let (index, manifests) = (Index::of(store, &found).await?, found.finished());
        self.show(index.backups.iter());
        let inherited = index.newest.as_ref().and_then(|it| it.shared_from);
        let inherited = inherited.filter(|_| !matches!(purpose, Purpose::Adoption));
        let shared_from = inherited.or(self.stranger(&manifests).map(|_| id.number));
        self.is_shared.store(shared_from.is_some(), Ordering::Relaxed);
        let term = self.confirm(id, None).await?;

        report(progress, "capturing the partitions", 0, 0);
        let at = env.now();
        let lead = expiry::lead(at, env.earliest());
        let mut round = Round::new(&self.here, id);
        if round.capture_progress().await {
            // The metadata must have each topic to which a finished job has written, and followers may apply it first.
            self.confirm(id, Some(term)).await?;
        }
        let mut table = match purpose {
            Purpose::Sweep(with_objects) => round.capture(with_objects).await,
            Purpose::Plain | Purpose::ByHand | Purpose::Adoption => round.capture(&BTreeSet::new()).await,
        };
        self.with_table(|later| table.add_mirror_losses(later));
        let write_metadata = async || {
            let table = table.clone();
            let file = blocking(env, move || encode_metadata(&table)).await;
            store.put(&keys::metadata(id), vec![file]).await
        };
        let is_late = is_injected(Bug::ManifestFirst);
        let (mut answers, written) =
            join(round.save(progress), async { if is_late { Ok(()) } else { write_metadata().await } }).await;
        written?;
        let has_strays = self.drop_strays(id, &mut answers).await?;
        // An archive without any backup may be an emptied one, or another place with a copy of the file `id`.
        if has_strays || (manifests.is_empty() && id.number > 1) {
            self.losses.doubt(if has_strays { id.number } else { id.number - 1 }).await?;
        }
        self.confirm(id, Some(term)).await?;
        if table.archive().is_restoring() {
            return Err(Error::new(ErrorCode::LeaderNotReady, "the cluster is being restored; try again afterwards"));
        }

        let wanted = wanted(&table, &self.with_table(MetadataTable::clone));
        let composed = compose(id, &wanted, &answers, index.newest.as_ref().map_or(&[], |it| &it.parts));
        let (interval, retention) = (table.config().backup_interval(), table.config().backup_retention());
        let count = |number: usize| u32::try_from(number).unwrap_or(u32::MAX);
        let aged_to = expiry::aged_to(index.backups.first(), at, interval, lead);
        let retention = retention.saturating_add(lead);
        let summary = Summary {
            id,
            at,
            clock: expiry::clock_after(index.backups.first(), aged_to, interval, timing.recent),
            interval,
            partial: composed.partial(&table, &answers),
            topics: count(table.topic_count()),
            partitions: count(table.partition_count()),
            missing: count(composed.missing.len()),
            bytes: composed.parts.iter().flat_map(|part| part.partitions.values()).sum(),
            by_hand: matches!(purpose, Purpose::ByHand),
            topic_deleted: None,
            lacking: Some(lacking::topics(&table, &composed.missing)),
        };
        let backups = expiry::note_deletions(index.backups, index.newest.as_ref(), &table, summary.clock);
        // The backups up to a stranger's may have the only copy of topics that this cluster has forgotten.
        let (frozen, aging) = backups.into_iter().partition(|it| Some(it.id.number) < shared_from);
        let earlier = [expiry::kept(&summary, aging, retention, timing.recent), frozen].concat();
        let mut manifest = Manifest { summary, parts: composed.parts, earlier, shared_from };
        self.watch.judge_new(store, &self.losses.get(), &mut manifest).await;
        // Never repeated: the first put could arrive after a sweep has deleted the second.
        let file = manifest.encode();
        store.put(&manifest.key(), vec![file.clone()]).await?;
        if is_late {
            write_metadata().await?;
        }
        let files = answers.saved.keys().map(|broker| keys::broker(id, *broker)).collect();
        let taken = Taken { manifest, table, files, confirmed: composed.confirmed, missing: composed.missing, term };
        self.confirm_newest(&taken).await?;
        // Until the next backup lists this one, only the copy tells a lost manifest from a failed attempt.
        if let Err(error) = store.put(&keys::copy(id), vec![file]).await {
            tracing::warn!(number = id.number, %error, "cannot write the copy of a backup's manifest");
        }
        Ok(taken)
    }

    /// Removes the answers of the brokers whose files are not in this broker's store. Returns whether there are any.
    async fn drop_strays(&self, id: BackupId, answers: &mut Answers) -> Result<bool, Error> {
        let me = self.cluster().me();
        let others: Vec<(BrokerId, String)> =
            answers.saved.keys().filter(|it| **it != me).map(|it| (*it, keys::broker(id, *it))).collect();
        let reads: Vec<_> = others.iter().map(|(_, key)| self.store().get_range(key, 0..1)).collect();
        let mut strays = Vec::new();
        for (read, (broker, _)) in join_all(reads).await.into_iter().zip(&others) {
            match read {
                Ok(_) => {}
                Err(StoreError::NotFound(_)) => {
                    answers.saved.remove(broker);
                    answers.failures.insert(*broker, format!("it writes to another archive than broker {me}"));
                    strays.push(*broker);
                }
                Err(error) => return Err(error.into()),
            }
        }
        let has_strays = !strays.is_empty();
        self.status.lock().strays = strays;
        Ok(has_strays)
    }

    /// Commits the number of a new backup. Then lists the backups, which are all older.
    async fn begin(&self) -> Result<(BackupId, Found), Error> {
        let cluster = self.check()?;
        let mut above = 0;
        // A copy of this cluster may have used the number. The second try is above all that the first has listed.
        for _ in 0..2 {
            let random = self.env().random() as u64;
            let id = if is_injected(Bug::BackupWithoutBegan) {
                BackupId { cluster, number: above + 1, random }
            } else {
                match self.command(ArchiveCommand::BeginBackup { random, above }).await? {
                    MetadataReply::BackupBegan(id) => id,
                    other => return Err(Error::new(ErrorCode::Internal, format!("unexpected reply: {other:?}"))),
                }
            };
            let found = Found::list(self.store(), cluster).await?;
            match found.finished().first() {
                Some(newest) if newest.number >= id.number => above = newest.number,
                _ => return Ok((id, found)),
            }
        }
        Err(deposed())
    }

    /// Succeeds if no later backup has begun. Every later backup then builds on `taken`, and takes later cuts.
    pub(crate) async fn confirm_newest(&self, taken: &Taken) -> Result<(), Error> {
        self.confirm(taken.manifest.summary.id, Some(taken.term)).await.map(drop)
    }

    /// Confirms with a majority that this broker is the controller, in the term `term` if that is given, and that `id`
    /// is the last backup that has begun. Returns the term.
    async fn confirm(&self, id: BackupId, term: Option<Term>) -> Result<Term, Error> {
        if is_injected(Bug::BackupWithoutBegan) {
            return Ok(Term::default());
        }
        let cluster = self.cluster();
        let timing = self.here.saver.timing();
        let now = timeout(self.env(), timing.call, cluster.confirm(METADATA_PARTITION)).await.ok_or_else(deposed)??;
        let is_last = self.with_table(|table| table.archive().begun().last() == Some((id.number, id.random)));
        if is_last && term.is_none_or(|term| term == now) { Ok(now) } else { Err(deposed()) }
    }

    pub(crate) async fn command(&self, command: ArchiveCommand) -> Result<MetadataReply, Error> {
        let cluster = self.cluster();
        let timing = self.here.saver.timing();
        let committed = cluster.command(MetadataCommand::Archive(command));
        timeout(self.env(), timing.call, committed).await.ok_or_else(deposed)?
    }

    /// Returns the first of `manifests` that this cluster has not begun. The cluster that has may have objects that no
    /// partition of this one knows.
    pub(crate) fn stranger(&self, manifests: &[BackupId]) -> Option<BackupId> {
        let is_known = |table: &MetadataTable, id: &BackupId| table.archive().knows_backup(id.number, id.random);
        let stranger = self.with_table(|table| manifests.iter().find(|id| !is_known(table, id)).copied());
        stranger.filter(|_| !is_injected(Bug::BackupWithoutBegan))
    }

    /// Fails if nothing may be deleted, because of a stranger. `cluster` is this cluster's id.
    pub(crate) fn check_not_shared(&self, cluster: ClusterId) -> Result<(), Error> {
        if !self.is_shared.load(Ordering::Relaxed) {
            return Ok(());
        }
        let text = format!(
            "sweeps are stopped, because the archive has a backup that this cluster has not begun: a copy of the \
             cluster uses the archive, or the metadata was recovered. Stop the copy, restore any topics that are lost, \
             and run `flowstone archive adopt {cluster}`"
        );
        Err(Error::new(ErrorCode::InvalidRequest, text))
    }

    /// Updates the status from the backups, newest first.
    pub(crate) fn show<'a>(&self, backups: impl Iterator<Item = &'a Summary>) {
        let kept: Vec<Summary> = backups.cloned().collect();
        self.status.lock().newest = kept.first().cloned();
        *self.kept.lock() = kept;
    }
}
