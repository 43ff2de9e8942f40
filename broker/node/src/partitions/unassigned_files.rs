//! Deletes the files of replicas that the metadata does not assign to this broker.
//!
//! A forced recovery of the metadata log can lose assignments. After such a recovery, the files are moved to the folder
//! `set-aside` instead. So are the files of a replica that a recovery of its partition has given up.

use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;

use flowstone_coordination::coordinator::Published;
use flowstone_coordination::metadata::change::PartitionEntry;
use flowstone_coordination::metadata::table::{METADATA_PARTITION, MetadataTable};
use flowstone_protocol::peer::BrokerNote;
use flowstone_protocol::{BrokerId, Error, ErrorCode, ReplicaId, TopicPartition, advice};
use flowstone_storage::data_dir::{DAMAGED_SUFFIX, DIVERGED_SUFFIX, OUTVOTED_SUFFIX, SET_ASIDE_NAME};
use flowstone_storage::{DataDir, DataDirError, ReplicaIdentity};

use crate::cluster::identity_file::IdentityFile;

/// Numbers of the replica folders in `set-aside`.
#[derive(Debug, Default)]
pub(crate) struct SetAside {
    /// Replicas that the metadata has lost, or that a recovery of their partition has given up.
    pub(crate) unknown: u32,
    /// Replicas that had committed entries which their leader lacks.
    pub(crate) diverged: u32,
    /// Replicas that had other records than a majority of their group.
    pub(crate) outvoted: u32,
    /// Whether the replica of the metadata is among the diverged or outvoted ones.
    has_metadata: bool,
}

impl SetAside {
    pub(crate) fn count(data_dir: &Path) -> Self {
        let (mut found, metadata) = (Self::default(), METADATA_PARTITION.topic.to_string());
        for entry in std::fs::read_dir(data_dir.join(SET_ASIDE_NAME)).into_iter().flatten().flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            if name.ends_with(DIVERGED_SUFFIX) {
                found.diverged += 1;
                found.has_metadata |= name.starts_with(&metadata);
            } else if name.ends_with(OUTVOTED_SUFFIX) {
                found.outvoted += 1;
                found.has_metadata |= name.starts_with(&metadata);
            } else if !name.ends_with(DAMAGED_SUFFIX) && !name.starts_with('.') {
                found.unknown += 1;
            }
        }
        found
    }

    /// Returns the health's note about the outvoted replicas, if there are any.
    pub(crate) fn note(&self, broker: BrokerId) -> Option<BrokerNote> {
        (self.outvoted > 0).then(|| BrokerNote {
            kind: "outvoted".to_owned(),
            what: format!(
                "broker {broker} has set aside {} replica(s) whose records differed from those of a majority; \
                 consumers may have read them",
                self.outvoted
            ),
            remedy: advice!(
                replicas_with_other_records_are_set_aside_and_copied_again,
                "its log names partitions and offsets; check its disk and memory, save what you need from \
                 `set-aside/*.outvoted` in its data directory, then delete these folders"
            )
            .into(),
        })
    }
}

/// Removes folders of replicas that the metadata does not assign to this data directory. Such folders remain if the
/// broker crashed during a deletion, or if the replica was removed while the broker was down.
///
/// If the metadata log was force-recovered since this cleanup last completed, the metadata may have lost a replica's
/// topic or assignment. The folders are then moved to `set-aside` instead of being deleted. After such a recovery, a
/// folder is also moved if it belongs to a different replica than the one assigned here. Folders are moved, too, if
/// this broker's metadata had diverged from the cluster's.
pub(super) async fn remove_unassigned(
    table: &Published<MetadataTable>,
    data_dir: &Arc<DataDir>,
    identity_file: Option<Arc<IdentityFile>>,
) {
    let settled = identity_file
        .as_ref()
        .map_or(0, |identity_file| identity_file.get(|cluster_identity| cluster_identity.settled_recovery));
    let (recovery, known) = table.with(|table| {
        // Deleted topics that can come back keep their files.
        let topics = table.topics().chain(table.deleted_topics().all().map(|deleted| &deleted.topic));
        let here = topics.flat_map(|topic| topic.entries()).filter_map(|(tp, entry)| {
            let place = entry.places().find(|place| place.directory == data_dir.id())?;
            Some((tp, (place.replica, entry.clone())))
        });
        (table.recovery(), here.collect::<HashMap<_, _>>())
    });
    let is_sure = recovery == settled;
    let table = table.clone();
    let data_dir = Arc::clone(data_dir);
    let removed = tokio::task::spawn_blocking(move || {
        let mut is_done = true;
        let may_delete = is_sure && !SetAside::count(data_dir.path()).has_metadata;
        for tp in data_dir.replicas()?.into_iter().filter(|tp| *tp != METADATA_PARTITION) {
            let is_known = known.get(&tp).is_some_and(|(replica, entry)| {
                is_sure || held(&data_dir, tp).is_none_or(|held| may_use_files(entry, *replica, held))
            });
            if is_known {
                continue;
            }
            if may_delete && !has_files_of(&data_dir, tp, &given_up(&table, tp)) {
                tracing::info!(%tp, "removing the folder of a replica that was deleted");
                data_dir.remove_replica(tp)?;
            } else if let Err(error) = set_aside(&data_dir, tp) {
                tracing::warn!(%tp, %error, "cannot set the folder of an unknown replica aside; it stays where it is");
                is_done = false;
            }
        }
        Ok::<bool, DataDirError>(is_done)
    });
    match (removed.await, identity_file) {
        (Ok(Ok(true)), Some(identity_file)) if !is_sure => {
            if let Err(error) =
                identity_file.change(move |cluster_identity| cluster_identity.settled_recovery = recovery).await
            {
                tracing::warn!(error, "cannot record that the replicas here were compared with the recovered metadata");
            }
        }
        (Ok(Err(error)), _) => {
            tracing::warn!(%error, "cannot remove the folders of deleted replicas; the next start tries again");
        }
        _ => {}
    }
}

/// Returns the replicas that recoveries of `tp` have dropped.
pub(super) fn given_up(table: &Published<MetadataTable>, tp: TopicPartition) -> Vec<ReplicaId> {
    table.with(|table| table.partition(tp).map(|entry| entry.given_up().collect::<Vec<_>>())).unwrap_or_default()
}

/// Returns whether the folder of `tp` may have the files of one of `replicas`. Files without a readable id count.
pub(super) fn has_files_of(data_dir: &DataDir, tp: TopicPartition, replicas: &[ReplicaId]) -> bool {
    !replicas.is_empty() && held(data_dir, tp).is_none_or(|held| replicas.contains(&held))
}

/// Sets the files of `tp` aside if they belong to one of the replicas `given_up`. A new replica would overwrite them.
pub(super) async fn set_given_up_aside(
    data_dir: Arc<DataDir>,
    tp: TopicPartition,
    given_up: Vec<ReplicaId>,
) -> Result<(), Error> {
    if given_up.is_empty() {
        return Ok(());
    }
    let moved = tokio::task::spawn_blocking(move || match held(&data_dir, tp) {
        Some(held) if given_up.contains(&held) => set_aside(&data_dir, tp),
        _ => Ok(()),
    });
    moved.await.map_err(|_| Error::shutting_down())?.map_err(|error| {
        let text = format!("cannot set the files of the partition's earlier replica aside: {error}; check the disk");
        Error::new(ErrorCode::StorageFailed, text)
    })
}

pub(super) fn set_aside(data_dir: &DataDir, tp: TopicPartition) -> std::io::Result<()> {
    let (disk, from) = (data_dir.disk(), data_dir.replica_dir(tp));
    if !disk.exists(&from)? {
        // There is only an unfinished copy. Other replicas have its content.
        return Ok(());
    }
    data_dir.journal().settle(tp).map_err(std::io::Error::other)?;
    let aside = data_dir.path().join(SET_ASIDE_NAME);
    disk.create_dir_all(&aside)?;
    // The random suffix prevents a conflict with earlier replicas of the same partition that were set aside.
    let to = aside.join(format!("{}-{}-{:016x}", tp.topic, tp.partition, rand::random::<u64>()));
    tracing::error!(
        %tp, to = %to.display(),
        "this replica is missing from the recovered metadata, or its partition was recovered without it: its \
         folder is set aside; delete it if you do not need its records"
    );
    disk.rename(&from, &to)?;
    disk.sync_dir(&aside)?;
    let Some(topic) = from.parent() else { return Ok(()) };
    // This fails if the folder contains other partitions of the topic. It must then remain.
    match disk.remove_dir(topic) {
        Ok(()) => disk.sync_dir(topic.parent().unwrap_or(data_dir.path())),
        Err(_) => disk.sync_dir(topic),
    }
}

/// Returns the id of the replica whose files are stored for partition `tp`. Returns `None` if the id cannot be read;
/// opening the replica then reports the reason.
pub(super) fn held(data_dir: &DataDir, tp: TopicPartition) -> Option<ReplicaId> {
    ReplicaIdentity::read(data_dir.disk(), &data_dir.replica_dir(tp)).ok().map(|identity| identity.replica)
}

/// Returns whether a replica may use the existing files of its partition. `wanted` is the id of this replica. `held` is
/// the id of the replica that wrote the files.
///
/// Returns true if the ids are equal, or if the partition's metadata `entry` says that a forced recovery created
/// `wanted` from `held`. In such a recovery, a new replica takes over a survivor's log after the partition has lost its
/// majority.
pub(super) fn may_use_files(entry: &PartitionEntry, wanted: ReplicaId, held: ReplicaId) -> bool {
    let from = entry.recovered().filter(|recovered| recovered.replica == wanted).map(|recovered| recovered.from);
    held == wanted || from == Some(held)
}
