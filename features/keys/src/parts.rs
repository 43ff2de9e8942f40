//! What an index needs of the outside: its replica, other brokers, the archive, and its settings.

use std::fmt::Debug;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_archive::Env;
use flowstone_protocol::lost::LostRanges;
use flowstone_protocol::partitioner::KeyPartitioner;
use flowstone_protocol::{BrokerId, Error, Offset, PartitionId, RaftIndex, Writers};
use flowstone_replication::{Machine, ReadAnswer, ReadRequest, ReplicaHandle, ReplicaStatus, Reply};
use flowstone_storage::{Disk, Erasures};
use futures::future::{self, BoxFuture};
use tokio::sync::oneshot;

use crate::budget::Budget;

/// Everything from which an [`Index`](crate::Index) is made.
#[derive(Clone, Debug)]
pub struct Parts {
    /// Number of the partition.
    pub partition: PartitionId,
    /// The topic's settings at first.
    pub topic: Topic,
    /// Sizes and times.
    pub settings: Settings,
    /// The replica's folder. The runs are in its folder `keys`.
    pub replica_dir: Arc<Path>,
    /// The disk that has this folder.
    pub disk: Arc<dyn Disk>,
    /// Time, randomness and threads.
    pub env: Arc<dyn Env>,
    /// The broker's limits.
    pub budget: Arc<Budget>,
    /// The replica whose log is indexed.
    pub replica: Arc<dyn Replica>,
    /// The archive and the other replicas.
    pub remote: Arc<dyn Remote>,
}

/// What an index must know of its topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Topic {
    /// Number of partitions, which decides where a key belongs.
    pub partitions: i32,
    /// The function that gives each key its partition.
    pub partitioner: KeyPartitioner,
    /// Whether the topic is compacted. Otherwise offsets without records need not mean that records are lost.
    pub is_compacted: bool,
}

/// Sizes and times of an index. The default is a broker's.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// Size of the batches after which a table is written. A restart reads about this much of the log again.
    pub table_log_bytes: u64,
    /// Age at which a table is written.
    pub table_age_max: Duration,
    /// Number of entries in a block of a new run; at least 2.
    pub block_entries: u16,
    /// Size of one read of the log, and of one piece of a run that is copied.
    pub read_bytes_max: usize,
    /// Number of unread offsets from which another replica's runs are copied. Large or offloaded records need fewer.
    pub copy_lag_min: u64,
    /// Time for which a call waits for the index, before it fails with `INDEX_NOT_READY`.
    pub wait_max: Duration,
    /// Disk space that runs leave free.
    pub headroom_bytes: u64,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            table_log_bytes: 64 << 20,
            table_age_max: Duration::from_secs(600),
            block_entries: 170,
            read_bytes_max: 1 << 20,
            copy_lag_min: 1_000_000,
            wait_max: Duration::from_secs(2),
            headroom_bytes: 0,
        }
    }
}

/// The methods of [`ReplicaHandle`] that an index uses. Requests are sent at once, before their future is polled.
pub trait Replica: Send + Sync + Debug {
    /// See [`ReplicaHandle::status`]. The status is at least as new as every answer that has arrived.
    fn status(&self) -> ReplicaStatus;
    /// See [`ReplicaHandle::progressed`].
    fn progressed(&self, seen: ReplicaStatus) -> BoxFuture<'static, ()>;
    /// See [`ReplicaHandle::read`].
    fn read(&self, request: ReadRequest) -> BoxFuture<'static, Result<ReadAnswer, Error>>;
    /// See [`ReplicaHandle::read_index`].
    fn read_index(&self) -> BoxFuture<'static, Result<Offset, Error>>;
    /// Returns the offset after the last one that a mirror's source deleted before it was copied. Leader only.
    fn skipped_to(&self) -> BoxFuture<'static, Result<Offset, Error>>;
    /// See [`ReplicaHandle::found_corrupt`].
    fn found_corrupt(&self, offset: Offset);
    /// See [`ReplicaHandle::erasures`].
    fn erasures(&self) -> Erasures;
    /// See [`ReplicaHandle::erases_after`].
    fn erases_after(&self, seen: RaftIndex) -> BoxFuture<'static, ()>;
    /// See [`ReplicaHandle::is_unchanged`].
    fn is_unchanged(&self, key: &[u8], from: Offset) -> BoxFuture<'static, Result<bool, Error>>;
}

/// What lies outside this broker.
pub trait Remote: Send + Sync + Debug {
    /// Puts up to `bytes_max` bytes of batches, and at least one, into an answer whose field `archived` is set. If they
    /// are not in memory, starts to load them, and returns what to wait for before the read is repeated.
    fn complete(&self, answer: &mut ReadAnswer, bytes_max: usize) -> Result<Option<BoxFuture<'static, ()>>, Error>;
    /// Returns what the partition has lost, according to the cluster's metadata.
    fn lost(&self) -> LostRanges;
    /// Returns the brokers of the partition's other replicas.
    fn peers(&self) -> Vec<BrokerId>;
    /// Has `broker` pass `request` to [`Index::serve`](crate::Index::serve) of the same partition.
    fn call(&self, broker: BrokerId, request: Bytes) -> BoxFuture<'static, Result<Bytes, Error>>;
}

impl<M: Machine> Replica for ReplicaHandle<M> {
    fn status(&self) -> ReplicaStatus {
        self.status()
    }

    fn progressed(&self, seen: ReplicaStatus) -> BoxFuture<'static, ()> {
        Box::pin(self.progressed(seen))
    }

    fn read(&self, request: ReadRequest) -> BoxFuture<'static, Result<ReadAnswer, Error>> {
        ask(|reply| self.read(request, reply))
    }

    fn read_index(&self) -> BoxFuture<'static, Result<Offset, Error>> {
        match self.leader_offsets() {
            // Nobody can have replaced such a leader, so its shard need not wake up.
            Some(offsets) if offsets.is_only_voter => Box::pin(future::ok(offsets.high_watermark)),
            _ => ask(|reply| self.read_index(reply)),
        }
    }

    fn skipped_to(&self) -> BoxFuture<'static, Result<Offset, Error>> {
        // Version 0 changes nothing.
        let answer = ask(|reply| self.set_writers(Writers::Clients, 0, reply));
        Box::pin(async { Ok(answer.await?.state.skipped_to) })
    }

    fn found_corrupt(&self, offset: Offset) {
        self.found_corrupt(offset);
    }

    fn erasures(&self) -> Erasures {
        self.erasures()
    }

    fn erases_after(&self, seen: RaftIndex) -> BoxFuture<'static, ()> {
        Box::pin(self.erases_after(seen))
    }

    fn is_unchanged(&self, key: &[u8], from: Offset) -> BoxFuture<'static, Result<bool, Error>> {
        Box::pin(self.is_unchanged(key, from))
    }
}

fn ask<T: Send + 'static>(send: impl FnOnce(Reply<Result<T, Error>>)) -> BoxFuture<'static, Result<T, Error>> {
    let (sender, answer) = oneshot::channel();
    send(Reply::from(sender));
    Box::pin(async { answer.await.map_err(|_| Error::shutting_down())? })
}
