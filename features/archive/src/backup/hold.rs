//! Holds: files that keep sweeps from deleting what a restored cluster, topic or partition reads.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use flowstone_coordination::metadata::archive::{BackupId, HoldId};
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_protocol::{ClusterId, Error, Offset, Timestamp, TopicPartition, pb};
use flowstone_storage::ObjectName;
use prost::Message;

use super::keys;
use super::manifest::{Manifest, ManifestMessage};
use super::wire::{self, Malformed, PartitionMessage};
use crate::names;
use crate::store::{Store, StoreError};

const MAGIC: [u8; 8] = *b"FLOWHOLD";

/// The content of a hold. It names all that it keeps, so a sweep needs no other file to respect it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HoldFile {
    /// The held backup, and the random part of the hold's name.
    pub id: HoldId,
    /// The cluster that needs the hold.
    pub holder: ClusterId,
    /// Name of the restored topic; empty if the whole cluster was restored.
    pub topic: String,
    /// When the hold was written.
    pub at: Timestamp,
    /// The backup's manifest, whose files are kept. They can be loaded after the backup has expired.
    pub manifest: Manifest,
    /// The objects that are kept.
    pub objects: Vec<ObjectName>,
    /// What the restore has gone without. A controller that takes the restore over reports it from here.
    pub omissions: Omissions,
}

/// Returns whether a partition has yet to begin from the files that `hold` keeps. A complete backup does not rule that
/// out, since it leaves out the topics that are deleted at its time.
pub(crate) fn is_awaited(table: &MetadataTable, hold: HoldId) -> bool {
    let deleted = table.deleted_topics().all().map(|deleted| &deleted.topic);
    // The only broker of a cluster records no leaders, so its partitions would seem to wait for ever.
    let returned = table.topics().filter(|topic| topic.returns > 0 && table.brokers().count() > 1);
    let mut entries = returned.chain(deleted).flat_map(|topic| topic.entries());
    // A backup may take a cut from the files of an earlier one, which has a lower number.
    let is_held = |cut: &BackupId| cut.cluster == hold.backup.cluster && cut.number <= hold.backup.number;
    entries.any(|(_, entry)| entry.leader().is_none() && entry.restored().is_some_and(|cut| is_held(&cut.backup)))
}

/// What a restore goes without: the parts of its backup that the archive has lost, and later records.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Omissions {
    /// Sorted by partition and offset.
    pub offsets: Vec<Gone>,
    /// For people: the files that cannot be read, and what that means for groups and schemas.
    pub warnings: Vec<String>,
    /// The partitions that are known to have grown after the backup, each with the offset that it reached.
    pub later_ends: BTreeMap<TopicPartition, Offset>,
}

/// Offsets whose records a restored partition lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gone {
    /// The partition, with its topic's id in the backup.
    pub tp: TopicPartition,
    /// The first lost offset.
    pub first: Offset,
    /// Offset after the last one. `None` if the partition's end is lost too, so that it continues at `first`.
    pub end: Option<Offset>,
}

impl Gone {
    /// Converts the offsets for the public API.
    pub fn to_pb(self) -> pb::LostOffsets {
        let (first_offset, end_offset) = (self.first.get(), self.end.map(|end| end.get()));
        pb::LostOffsets { partition: self.tp.partition.get(), first_offset, end_offset }
    }
}

impl HoldFile {
    /// Returns the name by which operators know the hold.
    pub fn name(&self) -> String {
        keys::name(self.id.backup.number, self.id.random)
    }

    /// Converts the hold for the public API.
    pub fn to_pb(&self) -> pb::Hold {
        pb::Hold {
            name: self.name(),
            cluster_id: self.id.backup.cluster.to_string(),
            backup: self.id.backup.number,
            holder_id: self.holder.to_string(),
            topic: self.topic.clone(),
            at_ms: self.at.get(),
        }
    }

    /// Returns the content of the file.
    pub fn encode(&self) -> Bytes {
        let message = HoldMessage {
            random: self.id.random,
            holder: self.holder.to_bytes().to_vec(),
            topic: self.topic.clone(),
            at_ms: self.at.get(),
            manifest: Some(self.manifest.show()),
            folders: self.objects.chunk_by(|a, b| (a.cluster, a.tp) == (b.cluster, b.tp)).map(show_folder).collect(),
            gone: self.omissions.offsets.iter().map(show_gone).collect(),
            warnings: self.omissions.warnings.clone(),
            later_ends: self.omissions.later_ends.iter().map(show_later_end).collect(),
        };
        wire::encode(MAGIC, &message)
    }

    /// Decodes the file with the key `key`.
    ///
    /// # Errors
    /// `UNSUPPORTED` if a newer release wrote the file; `CORRUPT_LOG` if it is damaged.
    pub fn decode(key: &str, file: &Bytes) -> Result<Self, Error> {
        wire::decode(MAGIC, key, file, |message: HoldMessage| {
            let manifest = Manifest::parse(message.manifest.ok_or("manifest")?)?;
            let mut objects = Vec::new();
            for folder in &message.folders {
                objects.extend(parse_folder(folder)?);
            }
            let offsets = message.gone.iter().map(parse_gone).collect::<Result<_, _>>()?;
            let later_ends = message.later_ends.iter().map(parse_later_end).collect::<Result<_, _>>()?;
            Ok(Self {
                id: HoldId { backup: manifest.summary.id, random: message.random },
                holder: ClusterId::from_slice(&message.holder).ok_or("holder")?,
                topic: message.topic,
                at: Timestamp::new(message.at_ms),
                manifest,
                objects,
                omissions: Omissions { offsets, warnings: message.warnings, later_ends },
            })
        })
    }

    /// Returns the clusters that get a copy of the hold. The backup's own cluster is last. The others are those from
    /// which that cluster was restored: their sweeps read only the holds in their own prefix.
    pub(super) fn clusters(&self) -> Vec<ClusterId> {
        let own = self.id.backup.cluster;
        let named = self.objects.iter().map(|name| name.cluster);
        named.filter(|cluster| *cluster != own).collect::<BTreeSet<_>>().into_iter().chain([own]).collect()
    }
}

#[derive(Clone, PartialEq, Message)]
struct HoldMessage {
    #[prost(fixed64, tag = "1")]
    random: u64,
    #[prost(bytes = "vec", tag = "2")]
    holder: Vec<u8>,
    #[prost(string, tag = "3")]
    topic: String,
    #[prost(int64, tag = "4")]
    at_ms: i64,
    #[prost(message, optional, tag = "5")]
    manifest: Option<ManifestMessage>,
    #[prost(message, repeated, tag = "6")]
    folders: Vec<FolderMessage>,
    #[prost(message, repeated, tag = "7")]
    gone: Vec<GoneMessage>,
    #[prost(string, repeated, tag = "8")]
    warnings: Vec<String>,
    #[prost(message, repeated, tag = "9")]
    later_ends: Vec<LaterEndMessage>,
}

#[derive(Clone, PartialEq, Message)]
struct LaterEndMessage {
    #[prost(message, optional, tag = "1")]
    tp: Option<PartitionMessage>,
    #[prost(int64, tag = "2")]
    end: i64,
}

fn show_later_end((tp, end): (&TopicPartition, &Offset)) -> LaterEndMessage {
    LaterEndMessage { tp: Some((*tp).into()), end: end.get() }
}

fn parse_later_end(later: &LaterEndMessage) -> Result<(TopicPartition, Offset), Malformed> {
    Ok((wire::parse_partition(later.tp.as_ref())?, Offset::new(later.end)))
}

#[derive(Clone, PartialEq, Message)]
struct GoneMessage {
    #[prost(message, optional, tag = "1")]
    tp: Option<PartitionMessage>,
    #[prost(int64, tag = "2")]
    first: i64,
    #[prost(int64, optional, tag = "3")]
    end: Option<i64>,
}

fn show_gone(gone: &Gone) -> GoneMessage {
    GoneMessage { tp: Some(gone.tp.into()), first: gone.first.get(), end: gone.end.map(|end| end.get()) }
}

fn parse_gone(gone: &GoneMessage) -> Result<Gone, Malformed> {
    Ok(Gone { tp: wire::parse_partition(gone.tp.as_ref())?, first: gone.first.into(), end: gone.end.map(Offset::new) })
}

/// The names of objects in one partition's folder.
#[derive(Clone, PartialEq, Message)]
struct FolderMessage {
    #[prost(bytes = "vec", tag = "1")]
    cluster: Vec<u8>,
    #[prost(message, optional, tag = "2")]
    tp: Option<PartitionMessage>,
    #[prost(int64, repeated, tag = "3")]
    firsts: Vec<i64>,
    /// 16 bytes for each object, big-endian.
    #[prost(bytes = "vec", tag = "4")]
    randoms: Vec<u8>,
}

fn show_folder(objects: &[ObjectName]) -> FolderMessage {
    FolderMessage {
        cluster: objects[0].cluster.to_bytes().to_vec(),
        tp: Some(objects[0].tp.into()),
        firsts: objects.iter().map(|name| name.first.get()).collect(),
        randoms: objects.iter().flat_map(|name| name.random.to_be_bytes()).collect(),
    }
}

fn parse_folder(folder: &FolderMessage) -> Result<impl Iterator<Item = ObjectName>, Malformed> {
    let cluster = ClusterId::from_slice(&folder.cluster).ok_or("cluster")?;
    let tp = wire::parse_partition(folder.tp.as_ref())?;
    if folder.randoms.len() != folder.firsts.len() * 16 {
        return Err("randoms");
    }
    let parts = folder.firsts.iter().zip(folder.randoms.as_chunks().0);
    Ok(parts.map(move |(first, random)| ObjectName {
        cluster,
        tp,
        first: (*first).into(),
        random: u128::from_be_bytes(*random),
    }))
}

/// Writes a hold into every prefix in which it keeps something. The hold counts only once
/// [`check_kept`](super::check_kept) has succeeded afterwards.
pub async fn write_hold(store: &dyn Store, hold: &HoldFile) -> Result<(), Error> {
    let file = hold.encode();
    for cluster in hold.clusters() {
        store.put(&keys::hold(cluster, hold.id), vec![file.clone()]).await?;
    }
    Ok(())
}

/// Reads a hold. Returns `None` if it does not exist.
pub async fn read_hold(store: &dyn Store, id: HoldId) -> Result<Option<HoldFile>, Error> {
    read(store, &keys::hold(id.backup.cluster, id)).await
}

/// Deletes all copies of a hold. Succeeds if there is none.
pub async fn delete_hold(store: &dyn Store, id: HoldId) -> Result<(), Error> {
    for cluster in read_hold(store, id).await?.iter().flat_map(HoldFile::clusters) {
        delete_hold_in(store, cluster, id).await?;
    }
    Ok(())
}

/// Deletes only the copy of a hold that is in the prefix of `cluster`.
pub async fn delete_hold_in(store: &dyn Store, cluster: ClusterId, id: HoldId) -> Result<(), Error> {
    Ok(store.delete(&keys::hold(cluster, id)).await?)
}

/// The key of a hold, and its content or why it cannot be read.
type Found = (String, Result<HoldFile, Error>);

/// Returns the holds in the prefix of `cluster`, without their [`HoldFile::objects`].
pub async fn holds(store: &dyn Store, cluster: ClusterId) -> Result<Vec<Found>, Error> {
    visit_holds(store, cluster, |_| {}).await
}

/// Does what [`holds`] does, and shows `visit` each hold while it has its objects. Only one is that large at a time.
pub(crate) async fn visit_holds(
    store: &dyn Store,
    cluster: ClusterId,
    mut visit: impl FnMut(&HoldFile),
) -> Result<Vec<Found>, Error> {
    let (mut holds, prefix) = (Vec::new(), names::holds(cluster));
    for file in store.list(&prefix).await? {
        if file.key.strip_prefix(&prefix).and_then(keys::parse_name).is_some()
            && let Some(hold) = read(store, &file.key).await.transpose()
        {
            holds.push((file.key, hold.inspect(&mut visit).map(|hold| HoldFile { objects: Vec::new(), ..hold })));
        }
    }
    Ok(holds)
}

pub(crate) async fn read(store: &dyn Store, key: &str) -> Result<Option<HoldFile>, Error> {
    match store.get(key).await {
        Err(StoreError::NotFound(_)) => Ok(None),
        file => HoldFile::decode(key, &file?).map(Some),
    }
}
