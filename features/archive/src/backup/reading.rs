//! Loads backups. All that is needed is the store, so this works for the backups of any cluster.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use flowstone_coordination::metadata::archive::{BackupId, HoldId};
use flowstone_coordination::metadata::table::{MetadataTable, Topic};
use flowstone_protocol::{ClusterId, Error, ErrorCode, Timestamp, TopicId, TopicPartition};
use flowstone_storage::ArchivedObject;

use super::broker_file::{BrokerFile, GroupOffsets, SavedCut, decode_metadata};
use super::hold::{HoldFile, Omissions, holds};
use super::index::list_own;
use super::manifest::{Manifest, Part, Summary};
use super::{keys, wire};
use crate::names;
use crate::store::{Store, StoreError};

/// All that a backup has, apart from the records.
#[derive(Clone, Debug)]
pub struct Loaded {
    /// The manifest from which it was loaded.
    pub manifest: Manifest,
    /// The cluster's metadata.
    pub table: MetadataTable,
    /// The partitions of users' topics. A partition that has missed every backup is absent.
    pub cuts: BTreeMap<TopicPartition, SavedCut>,
    /// The consumer groups that have offsets, sorted by name.
    pub groups: Vec<GroupOffsets>,
    /// The encoded `SchemasCheckpoint`; `None` if the registry was never used, or has missed every backup.
    pub schemas: Option<Bytes>,
}

impl Loaded {
    /// Returns the objects of a topic, or of all topics, each with its partition.
    pub fn objects(&self, topic: Option<TopicId>) -> impl Iterator<Item = (TopicPartition, &ArchivedObject)> {
        let cuts = self.cuts.iter().filter(move |(tp, _)| topic.is_none_or(|topic| tp.topic == topic));
        cuts.flat_map(|(tp, cut)| cut.objects().iter().map(|object| (*tp, object)))
    }

    /// Returns the keys of all objects.
    pub fn keys(&self) -> BTreeSet<String> {
        self.objects(None).map(|(_, object)| names::object(&object.name)).collect()
    }
}

impl HoldFile {
    /// Returns a hold on a backup's objects: those of `topic`, or all. `random` becomes part of its name.
    pub fn new(loaded: &Loaded, random: u64, holder: ClusterId, topic: Option<&Topic>, at: Timestamp) -> Self {
        let objects = loaded.objects(topic.map(|topic| topic.id));
        Self {
            id: HoldId { backup: loaded.manifest.summary.id, random },
            holder,
            topic: topic.map(|topic| topic.name.clone()).unwrap_or_default(),
            at,
            manifest: Manifest { earlier: Vec::new(), ..loaded.manifest.clone() },
            objects: objects.map(|(_, object)| object.name).collect(),
            omissions: Omissions::default(),
        }
    }
}

/// Reads the manifest of the backup with the number `number`, or of the newest backup.
///
/// # Errors
/// `UNKNOWN_BACKUP` if there is no such backup; `UNSUPPORTED` if a newer release wrote it; `CORRUPT_LOG` if the
/// manifest is missing or damaged.
pub async fn manifest(store: &dyn Store, cluster: ClusterId, number: Option<u64>) -> Result<Manifest, Error> {
    read_manifest(store, find(store, cluster, number).await?.id).await
}

/// Returns the backup with the number `number`, or the newest one.
pub(super) async fn find(store: &dyn Store, cluster: ClusterId, number: Option<u64>) -> Result<Summary, Error> {
    let backups = list_own(store, cluster).await?;
    let Some(found) = backups.into_iter().find(|it| number.is_none_or(|number| it.id.number == number)) else {
        let which = number.map_or_else(String::new, |number| format!(" {number}"));
        let text = format!(
            "the archive has no backup{which} of cluster {cluster}; see `flowstone backup list --cluster {cluster}`, \
             and `flowstone cluster restore` for the clusters"
        );
        return Err(Error::new(ErrorCode::UnknownBackup, text));
    };
    Ok(found)
}

/// Reads the files that a manifest names.
pub async fn load(store: &dyn Store, manifest: Manifest) -> Result<Loaded, Error> {
    let (loaded, unread) = load_readable(store, manifest).await?;
    unread.into_iter().next().map_or(Ok(loaded), |(_, error)| Err(error))
}

/// Does what [`load`] does, but goes on past brokers' files that are missing or damaged. Also returns their parts.
pub(crate) async fn load_readable(
    store: &dyn Store,
    manifest: Manifest,
) -> Result<(Loaded, Vec<(Part, Error)>), Error> {
    let table = read_metadata(store, manifest.summary.id).await?;
    let (mut cuts, mut groups, mut schemas, mut unread) = (BTreeMap::new(), Vec::new(), None, Vec::new());
    for part in &manifest.parts {
        match read_part(store, part).await {
            Ok(file) => {
                cuts.extend(file.cuts);
                groups.extend(file.groups.into_values().flatten());
                schemas = schemas.or(file.schemas.into_values().next());
            }
            Err(error) if error.code == ErrorCode::CorruptLog => unread.push((part.clone(), error)),
            Err(error) => return Err(error),
        }
    }
    groups.sort_by(|a, b| a.group.cmp(&b.group));
    Ok((Loaded { manifest, table, cuts, groups, schemas }, unread))
}

/// Returns the cuts that were taken for `backup`. It may have expired, as long as a hold keeps these cuts. The cuts
/// of a file that is missing or damaged are left out, unless that leaves none.
pub async fn cuts_of(store: &dyn Store, backup: BackupId) -> Result<BTreeMap<TopicPartition, SavedCut>, Error> {
    // Two brokers' files may have a cut of the same partition. Only a manifest says which one counts.
    let parts: Vec<Part> = match read_manifest(store, backup).await {
        Ok(manifest) => manifest.parts,
        Err(error) if error.code == ErrorCode::CorruptLog => {
            let mut parts = Vec::new();
            for (_, hold) in holds(store, backup.cluster).await? {
                match hold {
                    Ok(hold) => parts.extend(hold.manifest.parts),
                    Err(error) if error.is_retriable() => return Err(error),
                    Err(_) => {}
                }
            }
            if parts.iter().all(|part| part.backup != backup) {
                return Err(error);
            }
            parts
        }
        Err(error) => return Err(error),
    };
    let (mut cuts, mut damage) = (BTreeMap::new(), None);
    for part in parts.iter().filter(|part| part.backup == backup) {
        if part.partitions.keys().any(|tp| !cuts.contains_key(tp)) {
            match read_part(store, part).await {
                Err(error) if error.code == ErrorCode::CorruptLog => damage = Some(error),
                file => cuts.extend(file?.cuts),
            }
        }
    }
    damage.filter(|_| cuts.is_empty()).map_or(Ok(cuts), Err)
}

/// Checks that a backup's manifest still exists. Call this after writing a hold on the backup. A sweep deletes the
/// manifest before it reads the holds, so every sweep that could delete the backup's objects then sees the hold.
///
/// # Errors
/// `UNKNOWN_BACKUP` if the backup has expired.
pub async fn check_kept(store: &dyn Store, manifest: &Manifest) -> Result<(), Error> {
    match store.get_range(&manifest.key(), 0..1).await {
        Ok(_) => Ok(()),
        Err(StoreError::NotFound(_)) => {
            let text = format!("backup {} has just expired; choose a newer one", manifest.summary.id.number);
            Err(Error::new(ErrorCode::UnknownBackup, text))
        }
        Err(error) => Err(error.into()),
    }
}

pub(crate) async fn read_manifest(store: &dyn Store, id: BackupId) -> Result<Manifest, Error> {
    let key = keys::manifest(id);
    Manifest::decode(&key, &store.get(&key).await?)
}

/// Reads the cluster's metadata as the backup `id` has it.
///
/// # Errors
/// The file cannot be read, or is damaged.
pub async fn read_metadata(store: &dyn Store, id: BackupId) -> Result<MetadataTable, Error> {
    let key = keys::metadata(id);
    decode_metadata(&key, &store.get(&key).await?)
}

/// Reads a broker's file, and returns only the partitions that `part` takes from it.
pub(crate) async fn read_part(store: &dyn Store, part: &Part) -> Result<BrokerFile, Error> {
    let key = part.key();
    let mut file = BrokerFile::decode(&key, &store.get(&key).await?)?;
    file.cuts.retain(|tp, _| part.partitions.contains_key(tp));
    file.groups.retain(|tp, _| part.partitions.contains_key(tp));
    file.schemas.retain(|tp, _| part.partitions.contains_key(tp));
    if file.cuts.len() + file.groups.len() + file.schemas.len() != part.partitions.len() {
        return Err(wire::damaged(&key, "it lacks partitions that the manifest lists"));
    }
    Ok(file)
}
