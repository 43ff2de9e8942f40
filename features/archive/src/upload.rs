//! [`Uploads`]: what a broker does for the archived partitions that it leads.
//!
//! A leader copies ranges of committed offsets into objects, compacts the objects, and takes its part of a backup.
//! Two rules let a sweep delete every object that a newer backup does not name:
//!
//! - An object is proposed for the catalog only in the term in which its upload began.
//! - Its name is noted from before its put until the proposal is sent, and a backup lists the noted names.
//!
//! Reading order: `due` (what is to be done), `schedule` (which partition is next), `append`, `cut`, `compaction`,
//! `erasure`, `repair`.

mod append;
mod compaction;
mod cut;
mod due;
mod erasure;
mod leader;
mod partition;
mod repair;
mod schedule;
mod transfer;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use flowstone_protocol::{ClusterId, Error, Timestamp, TopicPartition};
use flowstone_replication::{Machine, ReplicaHandle};
use futures::future::BoxFuture;
use parking_lot::Mutex;

pub use self::cut::{PartitionBackup, PartitionCut};
pub use self::leader::Leader;
use self::partition::Partition;
pub(crate) use self::repair::{Repair, Ways};
use self::transfer::Transfers;
use crate::backup::timed_store::TimedStore;
use crate::env::Env;
use crate::erasures::ledger::Ledger;
use crate::noticed::Noticed;
use crate::store::Store;

/// Sizes and times of a broker's uploads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UploadSettings {
    /// Memory for the objects that are being uploaded, and for the keys of a compaction pass. Further uploads wait.
    /// Each object may exceed its share by one batch.
    pub memory_bytes: u64,
    /// Limit for the average rate of all uploads; 0 for none.
    pub bytes_per_second: u64,
    /// Size at which an object is due, unless `segment.bytes` or a quarter of the memory is less.
    pub object_bytes_max: u64,
    /// Size of an object's blocks.
    pub block_bytes: u64,
    /// Memory for the keys of a compaction pass, unless a quarter of `memory_bytes` is less.
    pub keys_bytes_max: u64,
    /// Time after which a record makes an object due, unless the topic's settings say less.
    pub wait_max: Duration,
    /// Number of tail objects at which an object for the catalog is due.
    pub tails_max: usize,
    /// A partition with more bytes outside the archive is left out of a backup, which would wait too long for it.
    pub backlog_bytes_max: u64,
    /// Time between two looks at the status of all replicas.
    pub round: Duration,
    /// Delay after a first failure. It doubles with each further one.
    pub backoff_min: Duration,
    /// Longest delay after a failure.
    pub backoff_max: Duration,
    /// Time after which a request to the store has failed. A put gets a second more for every 256 KiB.
    pub request_timeout: Duration,
}

impl Default for UploadSettings {
    fn default() -> Self {
        Self {
            memory_bytes: 256 << 20,
            bytes_per_second: 0,
            object_bytes_max: 64 << 20,
            block_bytes: 1 << 20,
            keys_bytes_max: 64 << 20,
            wait_max: Duration::from_secs(24 * 60 * 60),
            tails_max: 256,
            backlog_bytes_max: 512 << 20,
            round: Duration::from_millis(500),
            backoff_min: Duration::from_millis(100),
            backoff_max: Duration::from_secs(30),
            request_timeout: Duration::from_secs(30),
        }
    }
}

/// State of the archived partitions that a broker leads, as of the latest round.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UploadStatus {
    /// Committed bytes that are in no object, not even in a backup's tail object.
    pub pending_bytes: u64,
    /// Size of the objects in the catalogs.
    pub stored_bytes: u64,
    /// Number of objects in the catalogs.
    pub objects: u64,
    /// The oldest failure of an upload or a compaction that has not succeeded since: when it began, and its latest
    /// message.
    pub error: Option<(Timestamp, String)>,
    /// Up to 10 partitions that upload no more, because their catalogs are full.
    pub full_catalogs: Vec<TopicPartition>,
    /// Up to 10 partitions that remember more than half of the aborted transactions that they can.
    pub many_aborts: Vec<TopicPartition>,
}

/// The uploads of one broker.
#[derive(Debug)]
pub struct Uploads(Arc<Uploader>);

#[derive(Debug)]
struct Uploader {
    settings: UploadSettings,
    env: Arc<dyn Env>,
    transfers: Transfers,
    ledger: Ledger,
    /// An entry is removed once nothing else refers to it.
    partitions: Mutex<BTreeMap<TopicPartition, Arc<Partition>>>,
    status: Mutex<UploadStatus>,
    is_paused: AtomicBool,
    /// Held during a compaction pass, and while a repair changes a catalog. Take it before a partition's `writing`.
    ///
    /// 1. A pass has cleaned an object, which is then lost.
    /// 2. A repair replaces it by the log's records, which are not cleaned.
    /// 3. The pass ends, and calls the catalog clean. A later pass drops a tombstone, and its key returns.
    rewriting: tokio::sync::Mutex<()>,
    noticed: Arc<Noticed>,
}

impl Uploads {
    /// Prepares the uploads of a broker of `cluster`. Nothing is uploaded without [`Self::run`] or a backup.
    pub fn new(cluster: ClusterId, store: Arc<dyn Store>, env: Arc<dyn Env>, mut settings: UploadSettings) -> Self {
        // A compaction pass holds the memory for its keys while it waits for that of an object.
        settings.object_bytes_max = settings.object_bytes_max.min(settings.memory_bytes / 4).max(1);
        settings.keys_bytes_max = settings.keys_bytes_max.min(settings.memory_bytes / 4);
        let timed = TimedStore::new(Arc::clone(&store), Arc::clone(&env), settings.request_timeout);
        let ledger = Ledger::new(cluster, Arc::new(timed), Arc::clone(&env));
        let transfers = Transfers::new(cluster, store, Arc::clone(&env), &settings);
        let (partitions, status, is_paused, rewriting, noticed) = Default::default();
        Self(Arc::new(Uploader { settings, env, transfers, ledger, partitions, status, is_paused, rewriting, noticed }))
    }

    /// Uploads and compacts for ever. The future may be dropped at any time.
    ///
    /// Calls `replicas` once per round. It returns the broker's replicas, of which only the leaders of archived
    /// partitions count.
    pub async fn run<M: Machine>(&self, replicas: impl Fn() -> Vec<ReplicaHandle<M>> + Send) {
        let leaders = move || {
            let with_status = replicas().into_iter().map(|replica| (replica.status(), replica));
            let led = with_status.filter(|(status, _)| status.is_ready());
            led.filter_map(|(status, replica)| Some((status.archive?, status.high_watermark, Leader::from(replica))))
                .collect()
        };
        schedule::run(&self.0, Box::new(leaders)).await;
    }

    /// Sets whether [`Self::run`] must start no work. It still counts what waits for upload.
    pub fn set_paused(&self, is_paused: bool) {
        self.0.is_paused.store(is_paused, Ordering::Relaxed);
    }

    /// Returns this broker's queue of objects that seem to be lost. [`Backups`](crate::backup::Backups) empties it.
    pub fn noticed(&self) -> Arc<Noticed> {
        Arc::clone(&self.0.noticed)
    }

    /// Returns the writer of the erasures that the archive keeps apart from its backups.
    pub fn ledger(&self) -> &Ledger {
        &self.0.ledger
    }

    /// Returns the state as of the latest round.
    pub fn status(&self) -> UploadStatus {
        self.0.status.lock().clone()
    }

    /// Takes a partition's cut for a backup, whether or not it is archived. Waits neither for the store nor for other
    /// replicas. A newer cut of the same partition makes this one fail.
    pub fn cut(&self, leader: impl Into<Leader>) -> BoxFuture<'static, Result<PartitionCut, Error>> {
        PartitionCut::take(Arc::clone(&self.0), leader.into())
    }
}

impl Uploader {
    fn partition(&self, tp: TopicPartition) -> Arc<Partition> {
        Arc::clone(self.partitions.lock().entry(tp).or_default())
    }
}

#[cfg(test)]
mod tests;
