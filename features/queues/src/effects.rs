//! What a [`Dispatcher`](crate::Dispatcher) asks of its caller, and the values that pass between them.

use std::sync::Arc;
use std::time::Duration;

use flowstone_deliveries::{Generation, Transaction};
use flowstone_protocol::internal::Deliveries;
use flowstone_protocol::{Error, Offset, Record, Term, Timestamp, TopicPartition};

use crate::delivery::Delivery;
use crate::handling::Verdict;
use crate::settlement::Refusal;
use crate::workers::WorkerId;

/// The present time on both clocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Now {
    /// Time since any fixed moment. All deadlines use it.
    pub monotonic: Duration,
    /// Only for delay headers, and for the ends of waits that another leader may take over.
    pub wall: Timestamp,
}

/// One load of a partition into a dispatcher. The dispatcher ignores results that belong to an earlier load.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Slot {
    /// The partition.
    pub tp: TopicPartition,
    pub(crate) load: u64,
}

/// Where the cluster's metadata lets a queue begin in a partition. It applies unless the stored state has this
/// generation or a higher one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Start {
    /// Generation of the creation or the seek.
    pub generation: Generation,
    /// First offset to deliver; not above the end of the log.
    pub offset: Offset,
}

/// Something that the dispatcher's caller must do. The effects for one worker must reach it in their order.
#[derive(Debug)]
pub enum Effect {
    /// Read from this offset, and wait if the log ends there. Report it with
    /// [`read`](crate::Dispatcher::read). A partition has only a few reads at a time.
    Read {
        /// The partition.
        slot: Slot,
        /// First offset of the block.
        from: Offset,
    },
    /// Append this entry. Report its commit with [`written`](crate::Dispatcher::written), and any error with
    /// [`unload`](crate::Dispatcher::unload). A partition has one entry at a time.
    Write {
        /// The partition.
        slot: Slot,
        /// The term in which the state was loaded.
        term: Term,
        /// At most 256 KiB.
        entry: Deliveries,
    },
    /// Write dead letters with `acks=quorum`. Report it with [`letters_written`](crate::Dispatcher::letters_written).
    /// A partition has one such write at a time.
    DeadLetters {
        /// The partition.
        slot: Slot,
        /// By offset.
        letters: Vec<Letter>,
    },
    /// Send records to a worker. Report it with [`sent`](crate::Dispatcher::sent) when they have left the memory.
    Deliver {
        /// The receiver.
        worker: WorkerId,
        /// The records.
        delivery: Delivery,
    },
    /// Answer a request of [`settle`](crate::Dispatcher::settle).
    Settled {
        /// The sender of the request.
        worker: WorkerId,
        /// The request's id.
        request: u64,
        /// The records that are unchanged. After an error, the outcomes may or may not be stored.
        result: Result<Vec<Refusal>, Error>,
    },
    /// Answer a request of [`handle`](crate::Dispatcher::handle).
    Handled {
        /// The request's id.
        request: u64,
        /// A verdict for each target. After an error, the changes may or may not be stored.
        result: Result<Vec<Verdict>, Error>,
    },
    /// Ask the partition what has become of records that transactions have accepted. Report it with
    /// [`checked`](crate::Dispatcher::checked), and any error with [`unload`](crate::Dispatcher::unload). A partition has
    /// one check at a time.
    Check {
        /// The partition.
        slot: Slot,
        /// The term in which the state was loaded.
        term: Term,
        /// The records.
        offsets: Vec<Offset>,
    },
    /// Abort this transaction if its marker must be lost, as after a forced recovery. Comes once a minute.
    Overdue {
        /// The partition.
        slot: Slot,
        /// A transaction that has accepted records.
        transaction: Transaction,
        /// Time for which this leader has waited for its marker.
        pending: Duration,
    },
    /// Confirm a [`revoke`](crate::Dispatcher::revoke). No delivery follows until the worker gives credit.
    Revoked {
        /// The worker.
        worker: WorkerId,
        /// The credit that was left.
        unused: u32,
    },
    /// Add committed changes to the metrics, and log what was lost.
    Counted {
        /// The partition.
        tp: TopicPartition,
        /// The changes.
        counts: Counts,
    },
}

/// A record that a queue has given up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Letter {
    /// The record's offset.
    pub offset: Offset,
    /// Number of its deliveries.
    pub deliveries: u32,
    /// The worker's reason; `None` if the record has had its last delivery.
    pub rejection: Option<Arc<str>>,
    /// `None` if the log no longer has the record.
    pub record: Option<Record>,
}

/// Numbers of records by what has happened to them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Sent to workers.
    pub delivered: u64,
    /// Accepted by workers.
    pub accepted: u64,
    /// Copied into the dead-letter topic.
    pub dead_letters: u64,
    /// Given up by a queue that drops such records.
    pub dropped: u64,
    /// Dropped by an operator.
    pub discarded: u64,
    /// Open when their key was erased; also tombstones of erasures that were given up.
    pub erased: u64,
    /// Sent back from the dead letters.
    pub sent_back: u64,
    /// Deleted or lost before they were finished. Of records that were never read, the offsets are counted.
    pub removed: u64,
    /// The part of `removed` that was never read, and lies in a lost range of the partition.
    pub lost: u64,
    /// Locks that have expired.
    pub expired: u64,
    /// Offset of one of the dropped records.
    pub dropped_at: Option<Offset>,
    /// Offset of one of the removed records that `lost` does not count.
    pub removed_at: Option<Offset>,
    /// Offset of a loss that the queue has passed. The number of jobs at a lost end is unknown.
    pub lost_at: Option<Offset>,
    /// Offset of a record that was given up, because its delay header is malformed.
    pub bad_delay_at: Option<Offset>,
}
