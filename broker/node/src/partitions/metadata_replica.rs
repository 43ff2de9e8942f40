//! Opens this broker's replica of the metadata log, and replaces it when the controller assigns a new one. Unlike other
//! replicas, this replica must be opened before any metadata can be read.

use std::sync::{Arc, Weak};
use std::time::Duration;

use flowstone_coordination::config::topic::TopicConfig;
use flowstone_coordination::metadata::change::ReplicaLocation;
use flowstone_coordination::metadata::table::{METADATA_PARTITION, MetadataTable};
use flowstone_coordination::metadata::wanted_replica::Peers;
use flowstone_coordination::partition_machine::PartitionMachine;
use flowstone_protocol::{ControlFormat, ErrorCode, ReplicaId, TopicPartition};
use flowstone_replication::{FlushMode, LogConfig, ReplicaSpec, RetentionConfig, Shards, Start};
use flowstone_storage::DataDir;
use tokio::sync::watch;

use super::calls::{close, open_handle};
use super::open::{LocalReplica, OpenPartition};
use crate::cluster::controller_client::ControllerClient;
use crate::cluster::identity_file::{ClusterIdentity, IdentityFile};

/// Interval at which a failed replacement of the metadata replica is retried.
const REPLACE_RETRY_EVERY: Duration = Duration::from_secs(1);
/// Maximum size in bytes of a batch in the metadata log. It is large because a topic is stored as a single record, even
/// if it has very many partitions.
const METADATA_BATCH_BYTES_MAX: usize = 64 << 20;
/// Retention size of the metadata log, in bytes. Older records are deleted; their effect is preserved in checkpoints.
const METADATA_LOG_BYTES: u64 = 128 << 20;
/// Size in bytes at which a segment of the metadata log is closed and a new one begins.
const METADATA_SEGMENT_BYTES: u64 = 64 << 20;

/// Replaces this broker's replica of the metadata log while the broker runs.
#[derive(Clone, Debug)]
pub struct MetadataReplacement {
    /// Id of the metadata replica that the controller assigned to this broker.
    pub wanted: watch::Receiver<ReplicaId>,
    pub control: Arc<ControllerClient>,
    pub data_dir: Arc<DataDir>,
    /// File that stores the id of this broker's metadata replica. When that replica is replaced, the new id is written
    /// here.
    pub identity_file: Arc<IdentityFile>,
}

impl MetadataReplacement {
    /// Replaces this broker's replica of the metadata log. Persists `next`, the id of the new replica, then closes the
    /// old replica `earlier` and opens the new one.
    pub(super) async fn take(
        self,
        next: ReplicaId,
        earlier: Arc<OpenPartition>,
        start: Start,
        peers: Peers,
        shards: Weak<Shards<PartitionMachine>>,
    ) -> (TopicPartition, LocalReplica) {
        // The id is persisted first. If the broker crashes after that, its next start opens the new replica.
        let recovered_from = start.survivor();
        let note = move |cluster_identity: &mut ClusterIdentity| {
            (cluster_identity.metadata_replica, cluster_identity.recovered_from) = (Some(next), recovered_from);
        };
        // This is retried until it succeeds, because a broker that does not follow the metadata can do nothing else.
        while let Err(error) = self.identity_file.change(note).await {
            tracing::error!(error, "cannot record the new replica of the metadata; retrying");
            tokio::time::sleep(REPLACE_RETRY_EVERY).await;
        }
        loop {
            close(&shards, METADATA_PARTITION, false).await;
            let spec = metadata_spec(&self.data_dir, next, Arc::clone(&peers), start.clone());
            let machine = PartitionMachine::metadata_again(&self.control.table);
            match open_handle(&shards, spec, machine).await {
                Ok(replica) => {
                    self.control.set_metadata(next, replica.clone());
                    let config = TopicConfig::clone(&earlier.config());
                    let partition =
                        OpenPartition::new((METADATA_PARTITION, next), &earlier.topic, true, replica, peers, config);
                    return (METADATA_PARTITION, LocalReplica::Open(Arc::new(partition)));
                }
                Err(error) if error.code == ErrorCode::ShuttingDown => {
                    return (METADATA_PARTITION, LocalReplica::Failed(error.into()));
                }
                Err(error) => {
                    tracing::error!(%error, "cannot open the new replica of the metadata; retrying");
                    tokio::time::sleep(REPLACE_RETRY_EVERY).await;
                }
            }
        }
    }
}

/// Returns the settings for opening this broker's replica of the metadata log.
pub fn metadata_spec(data_dir: &DataDir, replica: ReplicaId, peers: Peers, start: Start) -> ReplicaSpec {
    ReplicaSpec {
        tp: METADATA_PARTITION,
        replica,
        dir: data_dir.replica_dir(METADATA_PARTITION).into(),
        log: LogConfig { segment_bytes: METADATA_SEGMENT_BYTES, ..LogConfig::default() },
        flush: FlushMode::Quorum,
        retention: RetentionConfig { time: None, bytes: Some(METADATA_LOG_BYTES) },
        internal: true,
        control_format: ControlFormat::WithOffset,
        max_message_bytes: METADATA_BATCH_BYTES_MAX,
        peers,
        start,
    }
}

/// Returns the locations of all replicas of the metadata log: voters, replicas that are being removed, and non-voting
/// observers.
pub(super) fn metadata_places(table: &MetadataTable) -> impl Iterator<Item = ReplicaLocation> {
    let voters = table.partition(METADATA_PARTITION).into_iter().flat_map(|entry| entry.places().copied());
    voters.chain(table.observers())
}
