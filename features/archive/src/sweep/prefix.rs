//! The backups and holds in the prefix of one cluster, as a sweep finds them.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use flowstone_coordination::metadata::archive::BackupId;
use flowstone_protocol::{ClusterId, Error, ErrorCode};
use flowstone_storage::ObjectName;
use flowstone_storage::injected_bugs::{Bug, is_injected};

use super::garbage::is_covered;
use super::named::Named;
use crate::backup::cluster::deposed;
use crate::backup::controller::{Controller, Taken};
use crate::backup::hold::{HoldFile, visit_holds};
use crate::backup::index::{Found, Index};
use crate::backup::keys;
use crate::names;
use crate::store::deletions::Deletions;
use crate::store::{Listed, Store};

pub(super) struct Prefix {
    pub(super) cluster: ClusterId,
    /// The backups that have not expired, and have their manifests; newest first.
    pub(super) kept: Vec<BackupId>,
    /// The newest backup that has not expired, and has lost its manifest.
    pub(super) vanished: Option<BackupId>,
    /// The expired backups whose manifests could not be deleted. A restore may still find them.
    pub(super) undeleted: BTreeSet<BackupId>,
    /// The holds, without their objects.
    pub(super) holds: Vec<HoldFile>,
    /// The objects of those holds that are still needed.
    pub(super) held: BTreeSet<ObjectName>,
    /// The files of all backups.
    files: Vec<Listed>,
}

impl Prefix {
    /// Deletes the manifests of the backups of `cluster` that have expired, and then reads its holds. `taken` is the
    /// sweep's own backup.
    pub(super) async fn expire(
        controller: &Controller,
        cluster: ClusterId,
        taken: &Taken,
        deletions: &mut Deletions<'_>,
    ) -> Result<Self, Error> {
        let store = controller.store();
        let early =
            if is_injected(Bug::HoldsBeforeExpiry) { Some(read_holds(store, cluster, taken).await?) } else { None };
        let files = store.list(&names::backups(cluster)).await?;
        let found = Found::among(cluster, &files);
        let manifests = found.finished();
        let mut kept: Vec<BackupId> = if cluster == taken.manifest.summary.id.cluster {
            if taken.manifest.shared_from.is_some() || controller.stranger(&manifests).is_some() {
                controller.is_shared.store(true, Ordering::Relaxed);
            }
            controller.check_not_shared(cluster)?;
            if manifests.first() != Some(&taken.manifest.summary.id) {
                return Err(deposed());
            }
            taken.manifest.index().map(|it| it.id).collect()
        } else {
            kept_of_adopted(controller, cluster, &found, taken).await?
        };
        let expired: Vec<BackupId> = found.manifests.iter().filter(|id| !kept.contains(id)).copied().collect();
        let mut undeleted: BTreeSet<BackupId> = expired.iter().copied().collect();
        if kept.is_empty() {
            // If all expire, the newest goes last. An older manifest or a copy that outlasted it would become the index.
            let copies = found.copies.iter().map(|id| (keys::copy(*id), None));
            let in_order: Vec<_> = copies.chain(expired.iter().map(|id| (keys::manifest(*id), Some(*id)))).collect();
            for (key, id) in in_order {
                if !deletions.delete_one(&key).await {
                    break;
                }
                undeleted.retain(|it| Some(*it) != id);
            }
        } else {
            deletions.delete(expired, |id| keys::manifest(*id), |id| _ = undeleted.remove(&id)).await?;
        }
        let (holds, held) = match early {
            Some(holds) => holds,
            None => read_holds(store, cluster, taken).await?,
        };
        let vanished = kept.iter().find(|id| !found.manifests.contains(id)).copied();
        kept.retain(|id| found.manifests.contains(id));
        Ok(Self { cluster, kept, vanished, undeleted, holds, held, files })
    }

    /// Returns the keys of the files that a lost manifest may name, and whether each is a broker's. Only the manifest
    /// knew from which earlier backups it took partitions, so these are all files up to its number.
    pub(super) fn files_of_vanished(&self) -> Vec<(&str, bool)> {
        let parsed = self.files.iter().filter_map(|it| Some((&*it.key, keys::parse_file(self.cluster, &it.key)?)));
        let named = parsed.filter(|(_, (id, _))| self.vanished.is_some_and(|vanished| id.number <= vanished.number));
        named.map(|(key, (_, file))| (key, file.starts_with(keys::BROKER))).collect()
    }

    /// Returns whether each kept backup has its manifest and its file `metadata`. A sweep reads all its other files.
    pub(super) fn has_files(&self) -> bool {
        let is_listed = |key: String| self.files.binary_search_by(|file| file.key.cmp(&key)).is_ok();
        self.vanished.is_none() && self.kept.iter().all(|id| is_listed(keys::metadata(*id)))
    }

    /// Returns the keys of the files that belong to older backups, and that no kept backup or hold names.
    pub(super) fn needless_files(&self, named: &Named, taken: &Taken) -> Vec<String> {
        let newest = taken.manifest.summary.id;
        let is_needless = |file: &&Listed| {
            keys::parse_file(self.cluster, &file.key).is_some_and(|(id, _)| {
                let is_older = id.cluster != newest.cluster || id.number < newest.number;
                is_older && file.key != keys::manifest(id) && !named.files.contains(&file.key)
            })
        };
        self.files.iter().filter(is_needless).map(|file| file.key.clone()).collect()
    }
}

/// Returns the backups of an adopted cluster that are younger than `backup.retention`.
async fn kept_of_adopted(
    controller: &Controller,
    cluster: ClusterId,
    found: &Found,
    taken: &Taken,
) -> Result<Vec<BackupId>, Error> {
    let through = taken.table.archive().adopted().find(|(adopted, _)| *adopted == cluster).ok_or_else(deposed)?.1;
    if found.finished().first().is_some_and(|newest| newest.number > through) {
        let text = format!(
            "sweeps are stopped, because the adopted cluster {cluster} has made a backup since; stop it and adopt it \
             again, or run `flowstone archive adopt {}` to leave it alone",
            taken.manifest.summary.id.cluster
        );
        return Err(Error::new(ErrorCode::InvalidRequest, text));
    }
    let now = controller.env().earliest().map(|earliest| earliest.min(taken.manifest.summary.at));
    let oldest = now.map(|now| now.before(taken.table.config().backup_retention()));
    let index = Index::of(controller.store(), found).await?;
    Ok(index
        .backups
        .iter()
        .take_while(|backup| oldest.is_none_or(|oldest| backup.at >= oldest))
        .map(|it| it.id)
        .collect())
}

/// Returns the values of [`Prefix::holds`] and [`Prefix::held`].
async fn read_holds(
    store: &dyn Store,
    cluster: ClusterId,
    taken: &Taken,
) -> Result<(Vec<HoldFile>, BTreeSet<ObjectName>), Error> {
    let mut held = BTreeSet::new();
    let visit = |hold: &HoldFile| {
        if !is_covered(hold, taken) && !is_injected(Bug::SweepIgnoresHolds) {
            held.extend(&hold.objects);
        }
    };
    let read = visit_holds(store, cluster, visit).await?.into_iter().map(|(key, hold)| {
        hold.map_err(|error| {
            let remedy = match error.is_retriable() {
                true => "the next sweep tries again".to_owned(),
                false => {
                    let name = key.rsplit('/').next().unwrap_or_default();
                    format!("if no cluster needs it, run `flowstone backup release {name} --force`")
                }
            };
            let text = format!("no object was deleted, because a hold cannot be read: {}; {remedy}", error.message);
            Error::new(error.code, text)
        })
    });
    Ok((read.collect::<Result<_, _>>()?, held))
}
