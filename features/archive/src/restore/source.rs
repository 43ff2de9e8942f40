//! Loads and holds the backup that is to be restored, and checks that the archive has all that it needs.

use std::collections::BTreeSet;

use flowstone_coordination::metadata::archive::BackupId;
use flowstone_coordination::metadata::upgrade::check_level_at_least;
use flowstone_protocol::{ClusterId, Error, ErrorCode, TopicId};
use flowstone_storage::injected_bugs::{Bug, is_injected};
use flowstone_storage::{ArchivedObject, ObjectName};
use futures::{TryFutureExt, future};

use super::mend::Remains;
use super::salvage::{Salvage, Scope};
use super::survey::{Survey, read_remains};
use super::{Restorer, erasures, step};
use crate::backup::index::{Found, Index};
use crate::backup::{self, HoldFile, Loaded, Report, reading};
use crate::{Env, Store, names};

/// The remedy for lost objects, and for lost files of brokers.
const SKIP_LOST: &str = "With `--skip-lost`, `flowstone topic restore` and `flowstone cluster restore` save all that is \
                         left, and name the offsets that are gone";

/// How a restore looks for damage, and what it does about that and about later erasures.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Care {
    /// Whether every object is read, and its checksums are compared.
    pub(super) read: bool,
    pub(super) skip_lost: bool,
    pub(super) without_erasures: bool,
}

impl Restorer {
    /// Loads the backup with this number, or the newest for 0. Files of brokers may be missing or damaged.
    pub(super) async fn load(&self, cluster: ClusterId, number: u64, progress: &Report) -> Result<Salvage, Error> {
        progress(step("reading the backup", 0, 0));
        match load(&*self.store, cluster, number).await {
            Err(error) if matches!(error.code, ErrorCode::CorruptLog | ErrorCode::Unsupported) => {
                let mut error =
                    with_intact(&*self.store, &*self.env, error, (cluster, number), (None, &[]), progress).await;
                if error.code == ErrorCode::CorruptLog {
                    error.message +=
                        ". With `--skip-lost` and no number, a restore takes the newest backup that it can read";
                }
                Err(error)
            }
            loaded => loaded,
        }
    }

    /// Loads a backup as the restore that wrote `hold` has taken it.
    pub(super) async fn load_from(&self, hold: &HoldFile) -> Result<Salvage, Error> {
        let mut source = Salvage::new((backup::load(&*self.store, hold.manifest.clone()).await?, Vec::new()));
        source.omissions = hold.omissions.clone();
        Ok(source)
    }

    /// Refuses a backup that has lost a part of `scope`, or replaces that part in `source`. Then adds the later erasures.
    /// Writes nothing. Unless this `is_dry_run`, the check of names and sizes may be left to [`Self::hold`].
    pub(super) async fn examine(
        &self,
        source: &mut Salvage,
        (scope, care): (Scope, Care),
        is_dry_run: bool,
        progress: &Report,
    ) -> Result<(), Error> {
        self.look_for_damage(source, (scope, care), is_dry_run, progress).await?;
        if care.without_erasures {
            source.omissions.warnings.extend(erasures::left_out(&source.loaded, scope.topic));
            return Ok(());
        }
        progress(step("reading the later erasures", 0, 0));
        self.apply_erasures(source, scope.topic, care.skip_lost).await
    }

    async fn look_for_damage(
        &self,
        source: &mut Salvage,
        (scope, care): (Scope, Care),
        is_dry_run: bool,
        progress: &Report,
    ) -> Result<(), Error> {
        let (store, env, table) = (&*self.store, &*self.env, self.controller.table());
        // Checkpoints and settings are restored as they are, and brokers of the last release may not read those of level 7.
        check_level_at_least(&table, source.loaded.table.feature_level().unsigned_abs(), "restoring this backup")?;
        let suspects = self.suspects(&source.loaded);
        if care.skip_lost {
            let mut survey = Survey::new(store, env, (care.read, suspects), scope.topic.is_some()).await?;
            return source.mend(&mut survey, scope, env.random() as u64, progress).await;
        }
        let id = source.loaded.manifest.summary.id;
        for (part, error) in std::mem::take(&mut source.unread) {
            let is_needed = part.partitions.keys().any(|tp| source.needs(scope, *tp));
            if is_needed {
                return Err(refusal(store, env, error.message, (id, scope.topic), &[], progress).await);
            }
            source.omissions.warnings.push(format!("{}; this restore does not need it", error.message));
        }
        let mut doubted = Vec::new();
        for (tp, object) in source.loaded.objects(scope.topic).filter(|(_, object)| suspects.contains(&object.name)) {
            doubted.extend(source.loaded.cuts[&tp].checkpoint.clone().map(|cut| (tp, cut, *object)));
        }
        for (tp, cut, object) in doubted {
            if let Remains::Runs(_) = read_remains(store, env, object, (tp, &cut)).await? {
                let topic = source.loaded.table.topic(tp.topic).map_or("", |topic| &topic.name);
                let text = format!(
                    "backup {} cannot be restored, because its object {} (topic `{topic}` partition {}, offsets {} to {}) \
                     is missing or damaged. Nothing was changed. {SKIP_LOST}",
                    id.number,
                    names::object(&object.name),
                    tp.partition,
                    object.first(),
                    object.end.plus(-1)
                );
                return Err(Error::new(ErrorCode::CorruptLog, text));
            }
        }
        if is_dry_run || care.read {
            check(store, env, (&source.loaded, scope.topic), care.read, progress).await?;
        }
        Ok(())
    }

    /// Returns the objects that this cluster, or that of the backup, has found damaged. Their sizes may be right.
    fn suspects(&self, loaded: &Loaded) -> BTreeSet<ObjectName> {
        let table = self.controller.table();
        let known = table.archive().losses().suspects.iter().chain(&loaded.table.archive().losses().suspects);
        known.map(|suspect| suspect.object.name).collect()
    }

    /// Does what [`hold_and_check`] does, and writes the replacements of `source` in between.
    pub(super) async fn hold(
        &self,
        source: &Salvage,
        scope: Scope,
        hold: &HoldFile,
        progress: &Report,
    ) -> Result<(), Error> {
        let (store, env) = (&*self.store, &*self.env);
        let replace = source.write(store, env, progress);
        hold_replace_and_check(store, env, (&source.loaded, scope.topic), (hold, replace), progress).await?;
        for gone in &source.omissions.offsets {
            let topic = source.loaded.table.topic(gone.tp.topic).map_or("", |topic| &topic.name);
            let (partition, first, end) = (gone.tp.partition.get(), gone.first.get(), gone.end.map(|end| end.get()));
            tracing::warn!(topic, partition, first, end, "restoring without offsets that the archive has lost");
        }
        Ok(())
    }
}

async fn load(store: &dyn Store, cluster: ClusterId, number: u64) -> Result<Salvage, Error> {
    let manifest = match backup::manifest(store, cluster, (number != 0).then_some(number)).await {
        Err(error) if error.code == ErrorCode::Unsupported => {
            let id = readable(store, cluster).await?.into_iter().find(|id| id.number == number).ok_or(error)?;
            reading::read_manifest(store, id).await?
        }
        manifest => manifest?,
    };
    reading::load_readable(store, manifest).await.map(Salvage::new)
}

/// Returns a cluster's backups, newest first, without the newest ones if a newer release wrote them.
async fn readable(store: &dyn Store, cluster: ClusterId) -> Result<Vec<BackupId>, Error> {
    let mut found = Found::list(store, cluster).await?;
    for newest in found.finished() {
        match Index::of(store, &found).await {
            Err(error) if error.code == ErrorCode::Unsupported => {
                found.manifests.remove(&newest);
                found.copies.retain(|id| *id < newest);
            }
            index => return Ok(index?.backups.iter().map(|summary| summary.id).collect()),
        }
    }
    Ok(Vec::new())
}

/// Writes `hold`, and then checks that the backup still exists with the objects of `topic`, or of all topics. Once this
/// has succeeded, no sweep deletes them. In the other order, a sweep could delete them between the check and the hold.
///
/// # Errors
/// `CORRUPT_LOG` if an object is missing or has another size. The hold is deleted again after any error.
pub async fn hold_and_check(
    store: &dyn Store,
    env: &dyn Env,
    backup: (&Loaded, Option<TopicId>),
    hold: &HoldFile,
    progress: &Report,
) -> Result<(), Error> {
    hold_replace_and_check(store, env, backup, (hold, future::ok(())), progress).await
}

async fn hold_replace_and_check(
    store: &dyn Store,
    env: &dyn Env,
    (loaded, topic): (&Loaded, Option<TopicId>),
    (hold, replace): (&HoldFile, impl Future<Output = Result<(), Error>>),
    progress: &Report,
) -> Result<(), Error> {
    let checked = async {
        backup::check_kept(store, &loaded.manifest).await?;
        replace.await?;
        check(store, env, (loaded, topic), false, progress).await
    };
    let written = backup::write_hold(store, hold);
    let held = match is_injected(Bug::CheckBeforeHold) {
        false => written.and_then(|()| checked).await,
        true => checked.and_then(|()| written).await,
    };
    if held.is_err() {
        abandon(store, hold).await;
    }
    held
}

/// Deletes a hold on which nothing depends. If that fails, the hold only keeps objects for too long.
pub(super) async fn abandon(store: &dyn Store, hold: &HoldFile) {
    if let Err(error) = backup::delete_hold(store, hold.id).await {
        let hold = hold.name();
        tracing::warn!(hold, %error, "cannot delete the hold of a refused restore; use `flowstone backup release`");
    }
}

/// Checks the names and sizes of the objects of `topic`, or of all topics. With `read`, also their checksums.
pub(super) async fn check(
    store: &dyn Store,
    env: &dyn Env,
    (loaded, topic): (&Loaded, Option<TopicId>),
    read: bool,
    progress: &Report,
) -> Result<(), Error> {
    let verified = backup::verify(store, env, loaded, topic, read, progress).await?;
    let Some(fault) = verified.faults.first() else { return Ok(()) };
    let id = loaded.manifest.summary.id;
    let text = format!(
        "backup {} cannot be restored, because {} of its objects are missing or damaged, such as {} (topic `{}` partition \
         {}, offsets {} to {}): {}",
        id.number,
        verified.faults_total,
        fault.object,
        fault.topic,
        fault.partition,
        fault.first_offset,
        fault.end_offset.saturating_sub(1),
        fault.what
    );
    Err(refusal(store, env, text, (id, topic), &verified.damaged, progress).await)
}

/// Returns the error for the backup `id`, which has lost what `text` says.
async fn refusal(
    store: &dyn Store,
    env: &dyn Env,
    text: String,
    (id, topic): (BackupId, Option<TopicId>),
    damaged: &[ArchivedObject],
    progress: &Report,
) -> Error {
    let error = Error::new(ErrorCode::CorruptLog, text);
    let mut error = with_intact(store, env, error, (id.cluster, id.number), (topic, damaged), progress).await;
    error.message = format!("{}. {SKIP_LOST}", error.message);
    error
}

/// Adds to `error` the newest backup below the number `below` (0: any) that lacks no object, or that there is none.
/// The objects in `damaged` count as lacking, although their sizes may be right.
async fn with_intact(
    store: &dyn Store,
    env: &dyn Env,
    mut error: Error,
    (cluster, below): (ClusterId, u64),
    (topic, damaged): (Option<TopicId>, &[ArchivedObject]),
    progress: &Report,
) -> Error {
    let damaged: BTreeSet<ObjectName> = damaged.iter().map(|object| object.name).collect();
    let search = async {
        let mut older = readable(store, cluster).await?;
        older.retain(|id| below == 0 || id.number < below);
        for (done, id) in older.iter().enumerate() {
            progress(step("looking for an intact backup", done, older.len()));
            let is_intact = async {
                let loaded = backup::load(store, reading::read_manifest(store, *id).await?).await?;
                if loaded.objects(topic).any(|(_, object)| damaged.contains(&object.name)) {
                    return Ok(false);
                }
                let verified = backup::verify(store, env, &loaded, topic, false, &|_| {}).await?;
                Ok::<_, Error>(verified.faults_total == 0 && topic.is_none_or(|id| loaded.table.topic(id).is_some()))
            };
            match is_intact.await {
                Ok(true) => return Ok(Some(id.number)),
                Err(error) if error.is_retriable() => return Err(error),
                _ => {}
            }
        }
        Ok(None)
    };
    let remedy = match search.await {
        Ok(Some(number)) => format!("backup {number} has all its objects: a restore takes it with `--backup {number}`"),
        Ok(None) => "no older backup has all its objects; `flowstone backup verify` lists what is missing".to_owned(),
        Err(error) => format!("older backups could not be checked: {}", error.message),
    };
    error.message = format!("{}. Nothing was changed, and {remedy}", error.message);
    error
}
