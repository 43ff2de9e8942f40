//! What partitions need from backups: the first state of a restored replica, and a recovery without a survivor.

use std::fmt::Debug;
use std::sync::Arc;

use flowstone_coordination::metadata::commands::LostMajority;
use flowstone_coordination::metadata::emptied::Reached;
use flowstone_coordination::metadata::wanted_replica::{RestoredVoter, WantedReplica};
use flowstone_protocol::{Error, ErrorCode, PartitionId, TopicPartition, pb};
use flowstone_replication::Start;
use flowstone_storage::DataDir;
use futures::future::BoxFuture;

use super::unassigned_files::held;

/// Reads the first state of restored replicas from the archive.
pub trait RestoredStarts: Send + Sync + Debug {
    fn start<'a>(&'a self, partition: PartitionId, voter: &'a RestoredVoter) -> BoxFuture<'a, Result<Start, Error>>;
}

/// Recovers partitions from backups, on the controller.
pub trait BackupRecovery: Send + Sync + Debug {
    /// Lets a partition continue from its newest backup. Returns `None`, and changes nothing, if no backup has its
    /// records or the survivor has all that the backup has.
    fn recover(
        self: Arc<Self>,
        lost: LostMajority,
    ) -> BoxFuture<'static, Result<Option<pb::RecoverPartitionResponse>, Error>>;

    /// Returns how far a partition had come, by the newest backup and by the archive's objects.
    fn reached(self: Arc<Self>, tp: TopicPartition) -> BoxFuture<'static, Result<Reached, Error>>;

    /// Gives the recovered registry the schemas that only the newest backup has. Returns a text that says what was
    /// added, which is empty if nothing was. It may be repeated.
    fn add_lost_schemas(self: Arc<Self>) -> BoxFuture<'static, Result<String, Error>>;
}

/// Returns how `wanted` starts. The archive is read only for a restored replica that has no files yet.
pub(super) async fn start_of(
    wanted: &WantedReplica,
    data_dir: Arc<DataDir>,
    starts: Option<Arc<dyn RestoredStarts>>,
) -> Result<Start, Error> {
    let Some(voter) = &wanted.restored else { return Ok(wanted.start.clone()) };
    let tp = wanted.tp;
    if tokio::task::spawn_blocking(move || held(&data_dir, tp)).await.is_ok_and(|held| held == Some(wanted.replica)) {
        return Ok(wanted.start.clone());
    }
    let Some(starts) = starts else {
        let text = "the partition is restored from a backup, but this broker has no `archive.url`; set it, and restart \
                    the broker";
        return Err(Error::new(ErrorCode::StorageFailed, text));
    };
    starts.start(tp.partition, voter).await
}
