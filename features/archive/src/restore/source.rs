//! Holds the backup that is to be restored, and checks that the archive has all that it needs.

use flowstone_coordination::metadata::archive::BackupId;
use flowstone_protocol::{ClusterId, Error, ErrorCode, TopicId};
use flowstone_storage::injected_bugs::{Bug, is_injected};
use futures::TryFutureExt;

use super::step;
use crate::backup::{self, HoldFile, Loaded, Report, reading};
use crate::{Env, Store};

/// Loads the backup with this number, or the newest for 0.
pub(super) async fn load(store: &dyn Store, cluster: ClusterId, number: u64) -> Result<Loaded, Error> {
    let manifest = match backup::manifest(store, cluster, (number != 0).then_some(number)).await {
        Err(error) if error.code == ErrorCode::Unsupported => {
            let id = readable(store, cluster).await?.into_iter().find(|id| id.number == number).ok_or(error)?;
            reading::read_manifest(store, id).await?
        }
        manifest => manifest?,
    };
    backup::load(store, manifest).await
}

/// Returns a cluster's backups, newest first, without the newest ones if a newer release wrote them.
async fn readable(store: &dyn Store, cluster: ClusterId) -> Result<Vec<BackupId>, Error> {
    let manifests = reading::find_manifests(store, cluster).await?;
    for skipped in 0..manifests.len() {
        match reading::read_index(store, &manifests[skipped..]).await {
            Err(error) if error.code == ErrorCode::Unsupported => {}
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
    (loaded, topic): (&Loaded, Option<TopicId>),
    hold: &HoldFile,
    progress: &Report,
) -> Result<(), Error> {
    let checked = async {
        backup::check_kept(store, &loaded.manifest).await?;
        check(store, env, (loaded, topic), progress).await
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

/// Checks the names and sizes of the objects of `topic`, or of all topics.
pub(super) async fn check(
    store: &dyn Store,
    env: &dyn Env,
    (loaded, topic): (&Loaded, Option<TopicId>),
    progress: &Report,
) -> Result<(), Error> {
    let verified = backup::verify(store, env, loaded, topic, false, progress).await?;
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
    let error = Error::new(ErrorCode::CorruptLog, text);
    Err(with_intact(store, env, error, (id.cluster, id.number), topic, progress).await)
}

/// Adds to `error` the newest intact backup below the number `below` (0: below the newest), or that there is none.
pub(super) async fn with_intact(
    store: &dyn Store,
    env: &dyn Env,
    mut error: Error,
    (cluster, below): (ClusterId, u64),
    topic: Option<TopicId>,
    progress: &Report,
) -> Error {
    let search = async {
        let mut older = readable(store, cluster).await?;
        older.retain(|id| below == 0 || id.number < below);
        for (done, id) in older.iter().enumerate() {
            progress(step("looking for an intact backup", done, older.len()));
            let is_intact = async {
                let loaded = backup::load(store, reading::read_manifest(store, *id).await?).await?;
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
        Ok(Some(number)) => format!("backup {number} is intact: a restore takes it with `--backup {number}`"),
        Ok(None) => "no older backup is intact; `flowstone backup verify` lists what is missing".to_owned(),
        Err(error) => format!("older backups could not be checked: {}", error.message),
    };
    error.message = format!("{}. Nothing was changed, and {remedy}", error.message);
    error
}
