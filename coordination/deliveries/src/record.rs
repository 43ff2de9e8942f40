//! The stored state of one open record, and the ids that entries use.

use std::sync::Arc;

use flowstone_protocol::{ProducerEpoch, ProducerId, Timestamp};

/// Id of a queue: random, and never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct QueueId(pub u64);

/// Number that the cluster's metadata gives to a queue's start in a partition. Each seek gets a higher one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Generation(pub u64);

/// Random id of a lock. The records of one delivery share it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LockId(pub u64);

/// One transaction of a producer. Each has its own epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Transaction {
    /// The producer.
    pub producer: ProducerId,
    /// The epoch of its batches. Its markers have the next one.
    pub epoch: ProducerEpoch,
}

/// In what company a record is delivered, after attempts that another job of its worker may have ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Caution {
    /// It has had no such attempt, or release 0.3.0 has stored it.
    #[default]
    None,
    /// It has had one, and still comes like any other record.
    Noted,
    /// Its worker has at most this many records of this kind; at least 1.
    Few(u8),
    /// Its worker has no other jobs, or only ones that have run for long.
    Alone,
    /// Its worker has no other jobs at all.
    Isolated,
}

impl Caution {
    /// Returns the stored form.
    pub fn code(self) -> u32 {
        match self {
            Self::None => 0,
            Self::Noted => 1,
            Self::Alone => 2,
            Self::Isolated => 3,
            Self::Few(count) => 3 + u32::from(count),
        }
    }

    /// Reads the stored form.
    pub fn from_code(code: u32) -> Self {
        match code {
            0 => Self::None,
            1 => Self::Noted,
            2 => Self::Alone,
            3 => Self::Isolated,
            _ => Self::Few(u8::try_from(code - 3).unwrap_or(u8::MAX)),
        }
    }
}

/// A record that a queue has read and not finished.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OpenRecord {
    /// Number of deliveries, including the one that is locked now.
    pub deliveries: u32,
    /// Whether a lock has expired, or its worker has ended without settling it.
    pub has_expired: bool,
    /// In what company it is delivered.
    pub caution: Caution,
    /// Whether the queue has passed this offset because it could not read it. The offset may have no record.
    pub is_unread: bool,
    /// The murmur2 of the key. `None` without a key, and in a queue without order.
    pub key: Option<u32>,
    /// What the record waits for.
    pub phase: Phase,
}

/// What an open record waits for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Phase {
    /// A worker; in an ordered queue also the end of earlier records with its key.
    #[default]
    Available,
    /// Its worker's settlement, or the lock's expiry.
    Locked {
        /// The id that a settlement must name.
        id: LockId,
        /// Whether a Kafka client has the lock. It cannot settle the record at another leader.
        is_kafka: bool,
    },
    /// The marker of the transaction that has accepted it. A commit finishes the record, and an abort leaves it locked.
    Accepting {
        /// The lock under which it was accepted.
        id: LockId,
        /// As in [`Transaction`], whose padding would make every record larger.
        producer: ProducerId,
        /// As in [`Transaction`].
        epoch: ProducerEpoch,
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

impl Phase {
    /// Returns the transaction whose marker the record waits for.
    pub fn transaction(&self) -> Option<Transaction> {
        let &Self::Accepting { producer, epoch, .. } = self else { return None };
        Some(Transaction { producer, epoch })
    }

    /// Returns whether a worker or its transaction has the record.
    pub fn is_held(&self) -> bool {
        matches!(self, Self::Locked { .. } | Self::Accepting { .. })
    }
}
