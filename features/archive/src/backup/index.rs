//! Finds out which backups a cluster has, and which of them have lost their manifests.
//!
//! | a folder without a manifest | is |
//! |---|---|
//! | listed in the newest manifest | damaged. A sweep deletes only manifests that are no longer listed |
//! | newer than all manifests, with a copy of its own | damaged. The copy is written last, and now serves as the index |
//! | newer than all manifests, without a copy | a failed attempt, unless the cluster wrote no copies |
//! | any other | a failed attempt, or expired |

use std::collections::BTreeSet;

use flowstone_coordination::metadata::archive::BackupId;
use flowstone_protocol::{ClusterId, Error, ErrorCode, Timestamp};

use super::keys;
use super::manifest::{DAMAGED, Manifest, Summary, VANISHED};
use crate::names;
use crate::store::{Listed, Store, StoreError};

/// Maximum number of further listings that confirm the loss of a manifest.
const CONFIRMATIONS_MAX: usize = 2;

/// Returns the clusters that have a folder in the archive, sorted by id.
pub async fn clusters(store: &dyn Store) -> Result<Vec<ClusterId>, Error> {
    let mut clusters: Vec<ClusterId> = store.folders("").await?.iter().filter_map(|name| name.parse().ok()).collect();
    clusters.sort_unstable();
    Ok(clusters)
}

/// Returns the backups of any cluster, newest first. Leaves out the oldest ones that are gone with all their files:
/// a cluster that has adopted it deletes its backups in that order, and cannot update its index.
pub async fn list(store: &dyn Store, cluster: ClusterId) -> Result<Vec<Summary>, Error> {
    let Index { mut backups, evident, .. } = Index::read(store, cluster).await?;
    backups.truncate(evident);
    Ok(backups)
}

/// Returns all backups that a cluster keeps, newest first. Only the cluster itself knows that it was not adopted.
pub async fn list_own(store: &dyn Store, cluster: ClusterId) -> Result<Vec<Summary>, Error> {
    Ok(Index::read(store, cluster).await?.backups)
}

/// Returns a warning if a folder that is newer than all backups of `cluster` may have lost its manifest.
pub async fn unfinished(store: &dyn Store, cluster: ClusterId) -> Result<Option<String>, Error> {
    Ok(Found::list(store, cluster).await?.unfinished().map(|id| {
        format!(
            "the newest folder, backup {}, has no manifest: it is not finished, or the archive has lost {}. If you can put \
             that file back, restore from that backup instead",
            id.number,
            keys::manifest(id)
        )
    }))
}

/// The backups that have each kind of file in a listing.
#[derive(Clone, Debug, Default)]
pub(crate) struct Found {
    pub(crate) manifests: BTreeSet<BackupId>,
    pub(crate) copies: BTreeSet<BackupId>,
    with_metadata: BTreeSet<BackupId>,
    with_brokers: BTreeSet<BackupId>,
}

impl Found {
    /// Lists the backups' files of `cluster`. It need not have a folder.
    pub(crate) async fn list(store: &dyn Store, cluster: ClusterId) -> Result<Self, Error> {
        match store.list(&names::backups(cluster)).await {
            Ok(files) => Ok(Self::among(cluster, &files)),
            Err(error) if clusters(store).await?.contains(&cluster) => Err(error.into()),
            Err(_) => Ok(Self::default()),
        }
    }

    pub(crate) fn among(cluster: ClusterId, files: &[Listed]) -> Self {
        let mut found = Self::default();
        for (id, file) in files.iter().filter_map(|file| keys::parse_file(cluster, &file.key)) {
            match file {
                keys::MANIFEST => found.manifests.insert(id),
                keys::COPIES => found.copies.insert(id),
                keys::METADATA => found.with_metadata.insert(id),
                _ => file.starts_with(keys::BROKER) && found.with_brokers.insert(id),
            };
        }
        found
    }

    /// Returns the backups whose manifests can be the index, newest first. A copy counts only above all manifests,
    /// since an older one may have outlasted its backup's expiry.
    pub(crate) fn finished(&self) -> Vec<BackupId> {
        let above = self.copies.iter().rev().take_while(|id| Some(*id) > self.manifests.last());
        above.chain(self.manifests.iter().rev()).copied().collect()
    }

    /// Returns the newest folder that lacks only its manifest, if nothing tells it from a finished backup.
    fn unfinished(&self) -> Option<BackupId> {
        let newest = self.finished().first().copied();
        let is_told_apart = newest.is_some_and(|id| self.copies.contains(&id));
        let whole = self.with_metadata.intersection(&self.with_brokers).max().copied();
        whole.filter(|id| Some(*id) > newest && !is_told_apart)
    }
}

/// The backups of a cluster.
#[derive(Debug, Default)]
pub(crate) struct Index {
    /// The newest manifest that can be read, or its copy.
    pub(crate) newest: Option<Manifest>,
    /// Newest first.
    pub(crate) backups: Vec<Summary>,
    /// Number of the backups up to the last one that has files, or whose loss its cluster has noted.
    evident: usize,
}

impl Index {
    /// Lists and reads. A listing is no snapshot, so it may lack a manifest that was written or has expired meanwhile.
    pub(crate) async fn read(store: &dyn Store, cluster: ClusterId) -> Result<Self, Error> {
        let mut found = Found::list(store, cluster).await?;
        let mut index = Self::of(store, &found).await?;
        for _ in 0..CONFIRMATIONS_MAX {
            if !index.backups.iter().any(Summary::lacks_manifest) {
                break;
            }
            let again = Found::list(store, cluster).await?;
            if again.finished() == found.finished() {
                break;
            }
            index = Self::of(store, &again).await?;
            found = again;
        }
        Ok(index)
    }

    /// Reads the index from the newest manifest in `found`. If that is damaged, the next one serves. The damaged backup
    /// stays in the index, so that sweeps do not take its objects for garbage.
    pub(crate) async fn of(store: &dyn Store, found: &Found) -> Result<Self, Error> {
        let mut backups = Vec::new();
        for id in found.finished() {
            let key = keys::manifest(id);
            let (file, has_manifest) = match store.get(&key).await {
                Err(StoreError::NotFound(_)) if !found.manifests.contains(&id) => {
                    (store.get(&keys::copy(id)).await, false)
                }
                file => (file, true),
            };
            // If a sweep has deleted it since the listing, there is a newer one.
            let file = file.map_err(|error| Error::new(ErrorCode::StorageFailed, format!("{error}; try again")))?;
            match Manifest::decode(&key, &file) {
                Ok(newest) => return Ok(Self::with(backups, (newest, has_manifest), found)),
                Err(error) if error.code == ErrorCode::CorruptLog => backups.push(unreadable(id)),
                Err(error) => return Err(error),
            }
        }
        Ok(Self { newest: None, evident: backups.len(), backups })
    }

    /// Adds what `newest` lists to the newer `backups`, whose manifests are damaged.
    fn with(mut backups: Vec<Summary>, (newest, has_manifest): (Manifest, bool), found: &Found) -> Self {
        let (like, is_current, mut evident) = (&newest.summary, backups.is_empty(), backups.len());
        backups.iter_mut().for_each(|it| (it.at, it.clock) = (like.at, like.clock));
        for mut backup in newest.index().cloned() {
            let exists = if backup.id == like.id { has_manifest } else { found.manifests.contains(&backup.id) };
            let was_noted = backup.lacks_manifest();
            // An outdated manifest also lists backups that have expired since.
            if !(exists || is_current || was_noted) {
                continue;
            }
            if !exists || was_noted {
                backup.set_mark((!exists).then_some(VANISHED));
            }
            if exists || was_noted || backup.id == like.id || found.with_metadata.contains(&backup.id) {
                evident = backups.len() + 1;
            }
            backups.push(backup);
        }
        Self { newest: Some(newest), backups, evident }
    }
}

fn unreadable(id: BackupId) -> Summary {
    Summary {
        id,
        at: Timestamp::new(0),
        clock: Default::default(),
        interval: Default::default(),
        partial: DAMAGED.to_owned(),
        topics: 0,
        partitions: 0,
        // Nothing may rely on this backup having every partition.
        missing: 1,
        bytes: 0,
        by_hand: false,
        topic_deleted: None,
        lacking: None,
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::super::format_tests::{backup, summary};
    use super::*;
    use crate::testing::{MemoryStore, TestEnv};

    /// Returns the own list, another cluster's list, and whether a restore warns. `folders` are the backups from 1 on:
    /// `m` is a manifest, `x` a damaged one, `c` its copy, `f` the other files. Each lists the backups from `oldest` on.
    fn seen(folders: &[&str], oldest: u64) -> (String, String, bool) {
        let (env, cluster) = (TestEnv::new(), backup(1).cluster);
        let store = MemoryStore::new(&env);
        for (number, letters) in (1..).zip(folders) {
            let (id, earlier) = (backup(number), (oldest..number).rev().map(summary).collect());
            let file = Manifest { summary: summary(number), parts: Vec::new(), earlier, shared_from: None }.encode();
            store.files.lock().extend(letters.chars().flat_map(|letter| match letter {
                'm' => vec![(keys::manifest(id), file.clone())],
                'x' => vec![(keys::manifest(id), Bytes::new())],
                'c' => vec![(keys::copy(id), file.clone())],
                _ => vec![(keys::metadata(id), Bytes::new()), (keys::broker(id, 1.into()), Bytes::new())],
            }));
        }
        let show = |backups: Result<Vec<Summary>, Error>| -> String {
            let one = |it: &Summary| format!("{}{}", it.id.number, if it.lacks_manifest() { "!" } else { "" });
            backups.unwrap().iter().map(one).collect()
        };
        let warns = env.run(unfinished(&*store, cluster)).unwrap().is_some();
        (show(env.run(list_own(&*store, cluster))), show(env.run(list(&*store, cluster))), warns)
    }

    #[test]
    fn lost_manifest_is_told_from_a_failed_attempt_and_from_an_expiry() {
        for (what, folders, oldest, expected) in [
            ("a kept backup's", &["fm", "f", "fm"][..], 1, ("32!1", "32!1", false)),
            ("the oldest one's", &["f", "fm"], 1, ("21!", "21!", false)),
            ("the oldest folder, or an adopter's sweep", &["", "fm"], 1, ("21!", "2", false)),
            ("an interrupted expiry", &["fc", "fmc"], 2, ("2", "2", false)),
            ("the newest one's", &["fm", "fc"], 1, ("2!1", "2!1", false)),
            ("the newest folder", &["fm", "c"], 1, ("2!1", "2!1", false)),
            ("a failed attempt", &["fmc", "f"], 1, ("1", "1", false)),
            ("either, without copies", &["fm", "f"], 1, ("1", "1", true)),
            ("an expiry that only a damaged manifest knows", &["f", "fm", "fx"], 1, ("32", "32", false)),
        ] {
            let (own, other, warns) = seen(folders, oldest);
            assert_eq!((&*own, &*other, warns), expected, "{what}");
        }
    }
}
