//! The stored state of one open record, and the ids that entries use.

use std::sync::Arc;

use flowstone_protocol::Timestamp;

/// Id of a queue: random, and never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct QueueId(pub u64);

/// Number that the cluster's metadata gives to a queue's start in a partition. Each seek gets a higher one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Generation(pub u64);

/// Random id of a lock. The records of one delivery share it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LockId(pub u64);

/// A record that a queue has read and not finished.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OpenRecord {
    /// Number of deliveries, including the one that is locked now.
    pub deliveries: u32,
    /// Whether a lock has expired, or its worker's connection was lost.
    pub has_expired: bool,
    /// The murmur2 of the key. `None` without a key, and in a queue without order.
    pub key: Option<u32>,
    /// What the record waits for.
    pub phase: Phase,
}

/// What an open record waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Phase {
    /// A worker; in an ordered queue also the end of earlier records with its key.
    Available,
    /// Its worker's settlement, or the lock's expiry.
    Locked {
        /// The id that a settlement must name.
        id: LockId,
        /// Whether a Kafka client has the lock. It cannot settle the record at another leader.
        is_kafka: bool,
    },
    /// The end of a back-off or a delay.
    Waiting {
        /// End of the wait, by the clock of the leader that began it.
        until: Timestamp,
        /// Whole length of the wait. It limits the rest on a leader whose clock is behind.
        length_ms: u64,
    },
    /// Its copy into the dead-letter topic.
    Dying {
        /// The worker's reason; `None` if the record has had its last delivery.
        rejection: Option<Arc<str>>,
    },
}
