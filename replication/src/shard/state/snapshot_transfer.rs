//! [`Pull`]: state of a snapshot transfer to a replica on this broker: what must be copied, and how much is done.

use flowstone_protocol::{BrokerId, RaftIndex, ReplicaId, Term};
use flowstone_storage::{Install, KeptLog};

use crate::effects::SnapshotRequest;

/// A snapshot transfer, by which a local replica copies data from replicas on other brokers.
#[derive(Debug)]
pub(crate) struct Pull {
    pub(crate) goal: Goal,
    pub(crate) step: Step,
    /// Sequence number of the current request. Answers to earlier requests are ignored.
    pub(crate) number: u64,
    /// Number of the snapshot transfer's requests that have failed in a row. It determines the retry backoff.
    pub(crate) failures: u32,
    /// Time since which the source replicas have been refusing the snapshot transfer's requests. A source refuses a
    /// request for entries that it lacks or does not know to be committed.
    pub(crate) refused_since: Option<std::time::Instant>,
    /// Replica from which the snapshot is copied, as an index into the list of possible sources. The transfer keeps
    /// this source until a request fails. It avoids switching because other sources may lack the log data that belongs
    /// to the checkpoint being copied.
    pub(crate) turn: usize,
    /// Whether the snapshot transfer's last request was sent to the leader.
    pub(crate) asks_leader: bool,
    /// Broker and replica to which the snapshot transfer's last request was sent.
    pub(crate) asked: Option<(BrokerId, ReplicaId)>,
    /// Number of possible source replicas at the time when the snapshot transfer sent its last request.
    pub(crate) sources: usize,
    /// Number of consecutive requests that failed because the source replica had already deleted the requested data.
    pub(crate) trimmed: usize,
    /// Whether the snapshot transfer waits for disk space.
    pub(crate) is_disk_full: bool,
}

impl Pull {
    pub(crate) fn new(goal: Goal) -> Self {
        Self {
            goal,
            step: Step::Ask,
            number: 0,
            failures: 0,
            refused_since: None,
            turn: 0,
            asks_leader: false,
            asked: None,
            sources: 0,
            trimmed: 0,
            is_disk_full: false,
        }
    }

    pub(crate) fn due(&self) -> Option<std::time::Instant> {
        match self.step {
            Step::Until(at) => Some(at),
            Step::Ask | Step::Answer | Step::Job | Step::Mark => None,
        }
    }

    /// Returns the number of copied entries, and the total number of entries to copy.
    pub(crate) fn progress(&self) -> (u64, u64) {
        match &self.goal {
            Goal::CatchUp { offered, next, .. } => (next.get().saturating_sub(1), offered.index.get()),
            Goal::Install { install: Some(install), .. } => {
                let first = install.first_index().get();
                (install.next_index().get() - first, (install.target().applied.get() + 1).saturating_sub(first))
            }
            Goal::Install { install: None, .. } => (0, 0),
        }
    }
}

#[derive(Debug)]
pub(crate) enum Goal {
    CatchUp {
        offered: SnapshotRequest,
        /// Index of the next entry to copy.
        next: RaftIndex,
        /// Raft index of the first entry in the chunk of log entries that was copied last. That chunk must be flushed
        /// before the next one is requested.
        last_chunk: RaftIndex,
        /// Whether the transfer should first compare the local log's uncommitted entries with the leader's entries.
        /// Entries that match need not be copied.
        compare: bool,
        /// Index and term of the last entry in this replica's log that was found to match the Raft group's committed
        /// log.
        compared: Option<(RaftIndex, Term)>,
    },
    Install {
        install: Option<Box<Install>>,
        unflushed: u64,
        /// Lowest Raft index that the snapshot must reach before it may replace a voter's existing log. Such a snapshot
        /// covers every entry that the voter has acknowledged, except entries that conflict with the committed log.
        at_least: Option<RaftIndex>,
        /// Broker and replica from which the snapshot transfer has copied its checkpoint of the state machine.
        source: Option<(BrokerId, ReplicaId)>,
        /// Log files that were already in the replica's directory when the snapshot transfer began. This replica or a
        /// predecessor wrote them. The transfer takes valid entries from these files instead of fetching the entries
        /// from other brokers.
        kept: Option<Box<KeptLog>>,
        /// Raft index up to which the snapshot transfer must fetch entries from other replicas. The transfer otherwise
        /// copies entries from the replica's previous log, but that log has a missing or damaged range that ends at
        /// this index.
        missing: Option<RaftIndex>,
        /// Number of times in a row that the snapshot transfer looked for reusable entries in the replica's previous
        /// log and found none.
        misses: u32,
    },
}

impl Goal {
    pub(crate) fn install(
        install: Option<Box<Install>>,
        kept: Option<Box<KeptLog>>,
        at_least: Option<RaftIndex>,
    ) -> Self {
        Self::Install { install, unflushed: 0, at_least, source: None, kept, missing: None, misses: 0 }
    }
}

/// What a snapshot transfer waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    /// The snapshot transfer is ready to send its next request.
    Ask,
    Answer,
    /// The snapshot transfer waits until its job on a thread pool is done.
    Job,
    /// The snapshot transfer has lowered the replica's flushed index (the index up to which its log counts as flushed),
    /// and waits until the new value is durable in the hard-state file.
    Mark,
    /// The snapshot transfer is paused until this time.
    Until(std::time::Instant),
}
