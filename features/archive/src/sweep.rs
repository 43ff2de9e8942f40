//! The sweep: the only code that deletes objects. Retention, compaction, deleted topics and failed uploads all end here.
//!
//! 1. It lists the objects. Then it takes a backup. A listed object that the confirmed leader of its partition neither
//!    has nor is uploading can never enter a catalog or a later backup.
//! 2. It deletes the manifests of expired backups. Then it reads the holds. A restore writes its hold, and then looks
//!    for the manifest, so one of the two notices the other.
//! 3. It confirms that no later backup has begun, which could have made a hold needless.
//! 4. It deletes the objects that nothing names, if the previous sweep found them unnamed too. A reader or a replica
//!    that lags thus has an interval in which its objects stay.
//!
//! No step compares clocks. What is garbage stays garbage, so a controller that is deposed meanwhile does no harm.

mod garbage;
pub(crate) mod named;
mod prefix;

use std::collections::BTreeSet;

use flowstone_coordination::metadata::commands::ArchiveCommand;
use flowstone_protocol::{ClusterId, Error};
use flowstone_storage::ObjectName;
use flowstone_storage::injected_bugs::{Bug, is_injected};
use futures::{StreamExt, stream};

use self::garbage::{Judged, Listing, is_covered};
use self::named::Named;
use self::prefix::{DELETES_AT_ONCE, Prefix, delete_all};
use crate::backup::controller::{Controller, Purpose, Taken};
use crate::backup::hold::delete_hold_in;
use crate::backup::reading::clusters;
use crate::env::blocking;
use crate::names;

/// What one process remembers between its sweeps.
#[derive(Debug, Default)]
pub(crate) struct Sweeper {
    /// The objects that the previous sweep found to be garbage, and has not deleted.
    garbage: BTreeSet<ObjectName>,
    /// The objects that backups named in the previous sweep, and that it had not listed.
    unlisted: BTreeSet<ObjectName>,
}

impl Sweeper {
    pub(crate) async fn sweep(&mut self, controller: &Controller) -> Result<(), Error> {
        let own = controller.check()?;
        controller.check_not_shared(own)?;
        let swept = swept_clusters(controller, own).await?;
        let before = controller.status.lock().newest.as_ref().map_or(0, |newest| newest.id.number);
        let mut listing = list_objects(controller, &swept).await?;

        let turn = controller.turn().await;
        let with_objects = controller.with_table(|table| garbage::not_archived(&listing, own, table));
        let taken = controller.take(&turn, Purpose::Sweep(&with_objects), &|_| {}).await?;
        if is_injected(Bug::ListAfterBackup) {
            listing = list_objects(controller, &swept).await?;
        }
        let mut prefixes = Vec::new();
        for cluster in &swept {
            prefixes.push(Prefix::expire(controller, *cluster, &taken).await?);
        }
        controller.confirm_newest(&taken).await?;
        drop(turn);

        let named = read_named(controller, &prefixes, &taken, before).await.map_err(unreadable)?;
        let judged = Judged::new(&taken);
        let (garbage, unlisted) = (judged.garbage(&listing, &named), garbage::unlisted(&listing, &swept, &named));
        // An object that is not listed may have been uploaded since, unless something named it before the listing.
        let missing = unlisted.iter().filter(|name| named.is_old(name) || self.unlisted.contains(name)).count();
        let is_due = |name: &&ObjectName| self.garbage.contains(name) || is_injected(Bug::SweepAtOnce);
        let due: Vec<ObjectName> = garbage.iter().filter(is_due).copied().collect();
        (self.garbage, self.unlisted) = (garbage, unlisted);
        {
            let mut status = controller.status.lock();
            (status.objects_missing, status.stored_bytes) = (missing as u64, listing.values().sum());
        }

        self.delete_objects(controller, due, &listing).await?;
        for prefix in &prefixes {
            delete_all(controller.store(), prefix.needless_files(&named, &taken), DELETES_AT_ONCE).await?;
            if prefix.cluster != own && listing.keys().all(|name| name.cluster != prefix.cluster) {
                close(controller, prefix, &taken).await?;
            }
        }
        Ok(())
    }

    async fn delete_objects(
        &mut self,
        controller: &Controller,
        due: Vec<ObjectName>,
        listing: &Listing,
    ) -> Result<(), Error> {
        let count = due.len();
        let delete =
            |name: ObjectName| async move { controller.store().delete(&names::object(&name)).await.map(|()| name) };
        let mut deletions = stream::iter(due).map(delete).buffer_unordered(DELETES_AT_ONCE);
        while let Some(deleted) = deletions.next().await {
            let name = deleted?;
            self.garbage.remove(&name);
            let (bytes, mut status) = (listing.get(&name).copied().unwrap_or(0), controller.status.lock());
            status.swept_bytes += bytes;
            status.stored_bytes = status.stored_bytes.saturating_sub(bytes);
        }
        if count > 0 {
            tracing::info!(objects = count, "a sweep has deleted objects that nothing needs");
        }
        Ok(())
    }
}

/// Returns this cluster, and the adopted ones that still have a folder.
async fn swept_clusters(controller: &Controller, own: ClusterId) -> Result<Vec<ClusterId>, Error> {
    let mut swept: Vec<ClusterId> = controller.with_table(|table| table.archive().adopted().map(|it| it.0).collect());
    if !swept.is_empty() {
        let present = clusters(controller.store()).await?;
        swept.retain(|cluster| present.contains(cluster));
    }
    swept.insert(0, own);
    Ok(swept)
}

/// Lists the objects of `clusters`. Files with other names are not Flowstone's, and are left alone.
async fn list_objects(controller: &Controller, clusters: &[ClusterId]) -> Result<Listing, Error> {
    let mut files = Vec::new();
    for cluster in clusters {
        files.extend(controller.store().list(&names::objects(*cluster)).await?);
    }
    let parse = move || files.iter().filter_map(|file| Some((names::parse_object(&file.key)?, file.bytes))).collect();
    Ok(blocking(controller.env(), parse).await)
}

/// Returns all that the new backup, the kept backups and the holds name. `before` is the number of the newest backup
/// that had ended before the listing.
async fn read_named(controller: &Controller, prefixes: &[Prefix], taken: &Taken, before: u64) -> Result<Named, Error> {
    let (store, env, own) = (controller.store(), controller.env(), taken.manifest.summary.id.cluster);
    let (kept, adopted) = prefixes.iter().flat_map(|prefix| &prefix.kept).partition(|id| id.cluster == own);
    let mut named = Named::of_backups(store, env, kept, before).await?;
    // An adopted cluster's objects may be gone for good reason: it was a drill, and its hold was released.
    let Named { objects, files, .. } = Named::of_backups(store, env, adopted, 0).await?;
    named.noted.extend(objects.into_keys());
    named.files.extend(files);
    for key in &taken.files {
        named.add_leaders_file(store, env, key).await?;
    }
    for prefix in prefixes {
        named.files.extend(prefix.holds.iter().flat_map(|hold| hold.manifest.files()));
        named.noted.extend(&prefix.held);
    }
    Ok(named)
}

fn unreadable(error: Error) -> Error {
    let remedy = match error.is_retriable() {
        true => "the next sweep tries again",
        false => "wait until that backup has expired, or delete its file `manifest`",
    };
    Error::new(
        error.code,
        format!("no object was deleted, because a backup cannot be read: {}; {remedy}", error.message),
    )
}

/// Removes the rest of an adopted cluster that has no objects left: first this cluster's holds, and in the next sweep,
/// which deletes the files that they kept, the file `id`.
async fn close(controller: &Controller, prefix: &Prefix, taken: &Taken) -> Result<(), Error> {
    if !prefix.kept.is_empty() {
        return Ok(());
    }
    for hold in prefix.holds.iter().filter(|hold| is_covered(hold, taken)) {
        delete_hold_in(controller.store(), prefix.cluster, hold.id).await?;
    }
    if prefix.holds.is_empty() {
        controller.command(ArchiveCommand::Disown { cluster: prefix.cluster }).await?;
        controller.store().delete(&names::id(prefix.cluster)).await?;
    }
    Ok(())
}
