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
//! A deleted topic that can come back has no leaders to ask. So all objects in its folder, and in those of its origins,
//! stay until it is purged. The backup's metadata has each topic as a living or a deleted one, whenever that changes.
//!
//! No step compares clocks. What is garbage stays garbage, so a controller that is deposed meanwhile does no harm.

mod erasures;
mod garbage;
pub(crate) mod named;
mod prefix;

use std::collections::BTreeSet;

use flowstone_coordination::metadata::commands::ArchiveCommand;
use flowstone_protocol::{ClusterId, Error, TopicId};
use flowstone_storage::ObjectName;
use flowstone_storage::injected_bugs::{Bug, is_injected};

use self::erasures::ErasureFiles;
use self::garbage::{Judged, Listing, is_covered};
use self::named::Named;
use self::prefix::Prefix;
use crate::backup::controller::{Controller, Purpose, Taken};
use crate::backup::hold::delete_hold_in;
use crate::backup::index::clusters;
use crate::backup::keys;
use crate::env::blocking;
use crate::names;
use crate::store::deletions::Deletions;

/// What one process remembers between its sweeps.
#[derive(Debug, Default)]
pub(crate) struct Sweeper {
    /// The objects that the previous sweep found to be garbage, and has not deleted.
    garbage: BTreeSet<ObjectName>,
    /// Whether the latest sweep has found all that the kept backups name. If not, a check must find out what is lost.
    pub(crate) has_found_all: bool,
}

impl Sweeper {
    pub(crate) async fn sweep(&mut self, controller: &Controller) -> Result<(), Error> {
        self.has_found_all = false;
        let own = controller.check()?;
        controller.check_not_shared(own)?;
        let swept = swept_clusters(controller, own).await?;
        let before = controller.status.lock().newest.as_ref().map_or(0, |newest| newest.id.number);
        let about_erasures = ErasureFiles::list(controller.store(), &swept).await?;
        let mut listing = list_objects(controller, &swept).await?;

        let turn = controller.turn().await;
        let with_objects = controller.with_table(|table| garbage::not_archived(&listing, own, table));
        let taken = controller.take(&turn, Purpose::Sweep(&with_objects), &|_| {}).await?;
        if is_injected(Bug::ListAfterBackup) {
            listing = list_objects(controller, &swept).await?;
        }
        let mut prefixes = Vec::new();
        let mut deletions = Deletions::new(controller.store(), controller.env(), names::id(own));
        for cluster in &swept {
            prefixes.push(Prefix::expire(controller, *cluster, &taken, &mut deletions).await?);
        }
        controller.confirm_newest(&taken).await?;
        drop(turn);

        let named = read_named(controller, &prefixes, &taken, before).await.map_err(unreadable)?;
        let judged = Judged::new(&taken);
        let garbage = judged.garbage(&listing, &named);
        self.has_found_all = before > 0 && named.is_listed(&listing) && prefixes[0].has_files();
        let is_due = |name: &&ObjectName| self.garbage.contains(name) || is_injected(Bug::SweepAtOnce);
        let due: Vec<ObjectName> = garbage.iter().filter(is_due).copied().collect();
        self.garbage = garbage;
        controller.status.lock().stored_bytes = listing.values().sum();

        let with_objects: BTreeSet<ClusterId> = listing.keys().map(|name| name.cluster).collect();
        self.delete_objects(controller, due, &mut listing, &mut deletions).await?;
        let restorable = restorable_topics(&named, &taken, &swept);
        let needless = about_erasures.needless(controller.store(), (&swept, &listing), restorable).await?;
        deletions.delete(needless, String::clone, drop).await?;
        for prefix in &prefixes {
            deletions.delete(prefix.needless_files(&named, &taken), String::clone, drop).await?;
            if prefix.cluster != own && !with_objects.contains(&prefix.cluster) {
                close(controller, prefix, &taken).await?;
            }
        }
        deletions.finish()
    }

    /// Deletes the objects `due`, also from `listing`.
    async fn delete_objects(
        &mut self,
        controller: &Controller,
        due: Vec<ObjectName>,
        listing: &mut Listing,
        deletions: &mut Deletions<'_>,
    ) -> Result<(), Error> {
        let mut count = 0_u64;
        let deleted = |name: ObjectName| {
            count += 1;
            self.garbage.remove(&name);
            let (bytes, mut status) = (listing.remove(&name).unwrap_or(0), controller.status.lock());
            status.swept_bytes += bytes;
            status.stored_bytes = status.stored_bytes.saturating_sub(bytes);
        };
        deletions.delete(due, names::object, deleted).await?;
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
    let (kept, mut adopted): (_, Vec<_>) =
        prefixes.iter().flat_map(|prefix| &prefix.kept).partition(|id| id.cluster == own);
    let mut named = Named::of_backups(store, env, kept, before).await?;
    // An adopted cluster's objects may be gone for good reason: it was a drill, and its hold was released.
    // So may those of an expired backup, whose manifest can have arrived after they were deleted.
    adopted.extend(prefixes.iter().flat_map(|prefix| &prefix.undeleted));
    let Named { objects, files, topics, .. } = Named::of_backups(store, env, adopted, 0).await?;
    named.noted.extend(objects.into_keys());
    named.files.extend(files);
    named.topics.extend(topics);
    for key in &taken.files {
        named.add_leaders_file(store, env, key).await?;
    }
    for prefix in prefixes {
        named.files.extend(prefix.holds.iter().flat_map(|hold| hold.manifest.files()));
        named.noted.extend(&prefix.held);
        named.files.extend(prefix.kept.first().copied().map(keys::copy));
        for (key, is_of_broker) in prefix.files_of_vanished() {
            if is_of_broker {
                named.add_if_readable(store, env, key).await?;
            }
            named.files.insert(key.to_owned());
        }
    }
    Ok(named)
}

/// Returns the topics whose erasures a restore may need.
fn restorable_topics(named: &Named, taken: &Taken, swept: &[ClusterId]) -> BTreeSet<TopicId> {
    let topics = || taken.table.topics().chain(taken.table.deleted_topics().all().map(|deleted| &deleted.topic));
    let origins = topics().flat_map(|topic| topic.origins.iter());
    let foreign = origins.filter(|origin| !swept.contains(&origin.backup.cluster)).map(|origin| origin.topic);
    topics().map(|topic| topic.id).chain(foreign).chain(named.topics.iter().copied()).collect()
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
    if !prefix.kept.is_empty() || prefix.vanished.is_some() || !prefix.undeleted.is_empty() {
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
