//! The inputs of the task that serves the queue on one broker.

use flowstone_protocol::TopicPartition;
use flowstone_queues::{Departure, Handling, Rules, Settlement, Start, WorkerId, WorkerKind};
use futures::channel::mpsc;

/// The way to a broker's server.
pub(crate) type Inbox = mpsc::UnboundedSender<Input>;

/// What the world tells a server.
pub(crate) enum Input {
    /// Compare the partitions with their replicas.
    Look,
    /// The broker's metadata has a new start for each partition, and these rules.
    Metadata(Vec<Start>, Rules),
    Handle(TopicPartition, Handling),
    Request(WorkerId, Request),
}

/// What a worker sends.
#[derive(Debug)]
pub(crate) enum Request {
    Join { kind: WorkerKind, bytes_max: usize },
    Credit(u32),
    Revoke,
    Settle { id: u64, tp: TopicPartition, settlements: Vec<Settlement>, credit: u32 },
    Leave(Departure),
}
