//! What passes between a queue's task and the protocols and administration above it.

use std::sync::Arc;

use bytes::Bytes;
use flowstone_broker_node::partitions::open::OpenPartition;
use flowstone_coordination::metadata::queues::Queue;
use flowstone_protocol::{Error, RaftIndex, TopicPartition};
use flowstone_queues::{Delivery, PartitionStatus, Reach, Refusal, Settlement, WorkerId, WorkerKind};
use flowstone_storage::Erasures;

/// A worker that wants to join a queue at this broker.
#[derive(Debug)]
pub struct Join {
    /// Name of the queue.
    pub queue: String,
    /// Name of the worker, for the queue's description.
    pub name: String,
    pub kind: WorkerKind,
    /// The protocol must have checked that the worker may read these topics.
    pub reach: Reach,
    /// The worker gets no record while it has this many bytes that are not [sent](Request::Sent).
    pub bytes_max: usize,
}

/// Something that a worker asks of its queue.
#[derive(Debug)]
pub enum Request {
    /// Settles jobs. Exactly one [`Notice::Settled`] answers it, unless the worker leaves or [`Notice::Ended`] comes
    /// first. The protocol must limit the number of unanswered ones.
    Settle { request: u64, tp: TopicPartition, settlements: Vec<Settlement> },
    /// Asks for further records.
    Credit(u32),
    /// Ends the credit. [`Notice::Revoked`] answers it.
    Revoke,
    /// Reports that the oldest deliveries, with this sum of [`Delivery::bytes`], have left the broker. When a
    /// [`WorkerKind::Stream`] leaves, its other deliveries are given back.
    Sent(usize),
    /// Replaces [`Join::reach`].
    Reach(Reach),
    /// Replaces [`Join::bytes_max`]. 0 stops the deliveries.
    BytesMax(usize),
}

/// Something that a queue tells a worker.
#[derive(Debug)]
pub enum Notice {
    /// Records whose locks are committed. A delivery keeps a share of `limits.queue_cache_bytes`, so it must not wait
    /// for a client that does not read: copy its batches.
    Deliver(Delivery),
    /// The answer to [`Request::Settle`]: the records that are unchanged. After an error, the outcomes may or may not
    /// be stored. `LEADER_NOT_READY` means that this broker leads, and has not loaded the partition yet.
    Settled { request: u64, result: Result<Vec<Refusal>, Error> },
    /// The answer to [`Request::Revoke`].
    Revoked { unused: u32 },
    /// A partition in the worker's reach delivers nothing for now. It comes again with each failed attempt. `NOT_LEADER`
    /// comes once, when this broker stops leading the partition.
    Trouble { tp: TopicPartition, error: Error },
    /// Keys were erased. Before the sink returns, it must drop the deliveries that have their records.
    Erased(Erased),
    /// The queue has changed, or one of its topics was created or deleted.
    Changed(Arc<Queue>),
    /// The queue was deleted, or the broker stops. No notice follows.
    Ended(Error),
}

/// The erased keys of a partition.
#[derive(Clone, Debug)]
pub struct Erased {
    pub tp: TopicPartition,
    pub(crate) erasures: Erasures,
}

impl Erased {
    /// Returns whether these batches of the partition have an erased record.
    pub fn is_in(&self, batches: &[Bytes]) -> bool {
        let mut cleaned = batches.to_vec();
        self.erasures.hide(&mut cleaned, RaftIndex::new(0)).is_err() || cleaned != batches
    }
}

/// Receives a worker's notices, in their order. It runs on the queue's task, and must not block.
pub type Sink = Box<dyn FnMut(Notice) + Send>;

/// The state of one queue at this broker.
#[derive(Debug, Default)]
pub struct LocalState {
    /// The queue's partitions that this broker leads, in ascending order.
    pub partitions: Vec<LocalPartition>,
    /// Streams that only settle are left out.
    pub workers: Vec<LocalWorker>,
}

/// The state of a queue in a partition that this broker leads.
#[derive(Debug)]
pub struct LocalPartition {
    pub partition: Arc<OpenPartition>,
    /// An error if the state is not loaded, or cannot be stored.
    pub status: Result<PartitionStatus, Error>,
}

/// A worker's stream or session at this broker.
#[derive(Clone, Debug)]
pub struct LocalWorker {
    /// As in [`OpenJob::worker`](flowstone_queues::OpenJob::worker).
    pub id: WorkerId,
    pub name: String,
    /// The client's address without its port; empty on the local socket.
    pub host: String,
    pub kind: WorkerKind,
    /// Number of records that are locked for it.
    pub locks: u32,
}
