//! [`Pull`]: state of a snapshot transfer to a replica on this broker: what must be copied, and how much is done.
//!
//! [`CatchUp`] and [`FullCopy`] decide the transfer's next [`Action`]. The shard performs it.

use bytes::Bytes;
use flowstone_protocol::{BrokerId, RaftIndex, ReplicaId, Term};
use flowstone_storage::{Install, KeptLog, LogEntry};

use super::copy_flushes::CopyFlushes;
use crate::effects::{Event, Pulled, SnapshotRequest};
use crate::replica::Replica;
use crate::state_machine::Machine;
use crate::transport::PullWhat;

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
    /// Size of the copy of a whole log. It is kept here because a background job takes the copy itself away.
    pub(crate) installed_bytes: u64,
    /// Whether any source has answered. A resumed copy that lacks nothing ends without one.
    pub(crate) is_answered: bool,
}

impl Pull {
    pub(crate) fn new(goal: Goal) -> Self {
        let installed_bytes = match &goal {
            Goal::Install(FullCopy { install: Some(resumed), .. }) => resumed.size_bytes(),
            _ => 0,
        };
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
            installed_bytes,
            is_answered: false,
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
            Goal::CatchUp(CatchUp { offered, next, .. }) => (next.get().saturating_sub(1), offered.index.get()),
            Goal::Install(FullCopy { install: Some(install), .. }) => {
                let first = install.first_index().get();
                (install.next_index().get() - first, (install.target().applied.get() + 1).saturating_sub(first))
            }
            Goal::Install(FullCopy { install: None, .. }) => (0, 0),
        }
    }
}

#[derive(Debug)]
pub(crate) enum Goal {
    CatchUp(CatchUp),
    Install(FullCopy),
}

impl Goal {
    pub(crate) fn install(
        install: Option<Box<Install>>,
        kept: Option<Box<KeptLog>>,
        at_least: Option<RaftIndex>,
    ) -> Self {
        let flushes = CopyFlushes::default();
        Self::Install(FullCopy { install, flushes, at_least, source: None, kept, missing: None, misses: 0 })
    }
}

/// What the shard must do next for a snapshot transfer.
#[derive(Debug)]
pub(crate) enum Action {
    /// Request this data from another replica.
    Request(PullWhat),
    /// Nothing yet. The shard drives the transfer again when the replica has made progress.
    Wait,
    /// Try again after a pause.
    Pause,
    /// End the transfer, which is no longer needed or possible.
    End,
    /// Copy entries from the replica's old log, `kept`, in a background job.
    Reuse { install: Box<Install>, kept: Box<KeptLog>, misses: u32 },
    /// Replace the replica's directory with the complete copy. The replica's flushed index must first be at most
    /// `flushed_max`, if that is given.
    Finish { flushed_max: Option<RaftIndex> },
}

/// A transfer that copies committed entries to a running replica, which appends them to its log.
#[derive(Debug)]
pub(crate) struct CatchUp {
    pub(crate) offered: SnapshotRequest,
    /// Index of the next entry to copy.
    pub(crate) next: RaftIndex,
    /// Raft index of the first entry in the chunk of log entries that was copied last. That chunk must be flushed
    /// before the next one is requested.
    pub(crate) last_chunk: RaftIndex,
    /// Whether the transfer should first compare the local log's uncommitted entries with the leader's entries.
    /// Entries that match need not be copied.
    pub(crate) compare: bool,
    /// Index and term of the last entry in this replica's log that was found to match the Raft group's committed
    /// log.
    pub(crate) compared: Option<(RaftIndex, Term)>,
}

impl CatchUp {
    /// Decides what to do next for `replica`, whose id is `own_id`. A request asks for at most `max_bytes`.
    pub(crate) fn next_action<M: Machine>(
        &mut self,
        replica: &Replica<M>,
        own_id: ReplicaId,
        max_bytes: u32,
    ) -> Action {
        let log = replica.log();
        let (committed, last) = (replica.committed(), log.last_index());
        if replica.leader().is_none_or(|leader| leader == own_id) || committed >= self.offered.index {
            return Action::End;
        }
        let before = RaftIndex::new(self.next.get() - 1);
        let is_compared = self.compared.is_some() && self.compared == log.term_at(before).map(|term| (before, term));
        if committed < before && !is_compared {
            // One of two things happened. Either the last range was not accepted, because the disk was full or there
            // was no leader, or the compared entry has been replaced. Entries after the committed ones may then be of
            // another history.
            self.next = committed.next();
            self.last_chunk = RaftIndex::new(0);
            (self.compare, self.compared) = (true, None);
            return Action::Pause;
        }
        self.next = self.next.max(committed.next());
        // If this log reaches the offered entry, it is known to differ there.
        let has_tail = last >= self.next && last < self.offered.index;
        // No append has shown whether the leader has the entries that were committed before the restart.
        let unconfirmed = replica.unconfirmed_commit().filter(|&commit| commit < self.offered.index);
        self.compare = self.compare && (has_tail || unconfirmed.is_some());
        if self.compare {
            let last = unconfirmed.unwrap_or(last);
            Action::Request(PullWhat::Batches { first: last, last, max_bytes: 1, committed: None })
        } else if replica.persisted() < self.last_chunk {
            // The transfer continues when the last range is flushed.
            Action::Wait
        } else {
            Action::Request(PullWhat::Batches {
                first: self.next,
                last: self.offered.index,
                max_bytes,
                committed: None,
            })
        }
    }

    /// Compares the source's entry before index `after` with that of `replica`. If they match, the transfer continues
    /// after this entry. Returns an event for the replica if they differ while its commit index is unconfirmed.
    pub(crate) fn compare_entry<M: Machine>(
        &mut self,
        replica: &Replica<M>,
        bytes: Bytes,
        after: RaftIndex,
    ) -> Option<Event<M>> {
        self.compare = false;
        // The log may have grown since the request, so the answer determines which entry it is.
        let last = RaftIndex::new(after.get().saturating_sub(1));
        let term = LogEntry::decode_range(bytes, last).ok()?.first()?.term;
        if replica.log().term_at(last) == Some(term) {
            self.next = last.next();
            self.compared = Some((last, term));
            return None;
        }
        replica.unconfirmed_commit().map(|_| Event::CommittedElsewhere { index: last, term })
    }

    /// Advances past the received entries, which end before index `after`, and returns them for the replica. Returns
    /// `None` if they end before the next entry to copy.
    pub(crate) fn accept_range(&mut self, bytes: Bytes, after: RaftIndex) -> Option<Pulled> {
        let first = self.next;
        if after <= first {
            return None;
        }
        (self.last_chunk, self.next) = (first, after);
        Some(Pulled { first, next: after, compared: self.compared.take(), bytes })
    }
}

/// A transfer that copies a checkpoint and the entries that it covers, for a replica that has no log to continue.
#[derive(Debug)]
pub(crate) struct FullCopy {
    /// The copy so far. `None` until the checkpoint has arrived, and while a background job owns the copy.
    pub(crate) install: Option<Box<Install>>,
    pub(crate) flushes: CopyFlushes,
    /// Lowest Raft index that the snapshot must reach before it may replace a voter's existing log. Such a snapshot
    /// covers every entry that the voter has acknowledged, except entries that conflict with the committed log.
    pub(crate) at_least: Option<RaftIndex>,
    /// Broker and replica from which the snapshot transfer has copied its checkpoint of the state machine.
    pub(crate) source: Option<(BrokerId, ReplicaId)>,
    /// Log files that were already in the replica's directory when the snapshot transfer began. This replica or a
    /// predecessor wrote them. The transfer takes valid entries from these files instead of fetching the entries
    /// from other brokers.
    pub(crate) kept: Option<Box<KeptLog>>,
    /// Raft index up to which the snapshot transfer must fetch entries from other replicas. The transfer otherwise
    /// copies entries from the replica's previous log, but that log has a missing or damaged range that ends at
    /// this index.
    pub(crate) missing: Option<RaftIndex>,
    /// Number of times in a row that the snapshot transfer looked for reusable entries in the replica's previous
    /// log and found none.
    pub(crate) misses: u32,
}

impl FullCopy {
    /// Decides what to do next. A request asks for at most `max_bytes`.
    pub(crate) fn next_action(&mut self, max_bytes: u32) -> Action {
        let Some(install) = &self.install else { return Action::Request(PullWhat::Checkpoint) };
        if let Some((from, to)) = install.wanted_offsets() {
            // The existing log has entries, which cannot be used in a compacted range.
            self.kept = None;
            let Some(held) = install.held_offsets() else { return Action::Wait };
            return Action::Request(PullWhat::Offsets { from, to, max_bytes, held });
        }
        let (first, target) = (install.next_index(), install.target().applied);
        if install.has_all() {
            self.kept = None;
            // Diverged entries are no longer acknowledged. This must be durable before they are deleted.
            let flushed_max = self.at_least.is_some_and(|at_least| at_least <= target).then_some(target);
            return Action::Finish { flushed_max };
        }
        // Every entry below a checkpoint is committed. The request says so, because the replica that sent the
        // checkpoint may be gone, and the other replicas may not know it yet.
        let committed = Some((target, install.target().term));
        self.missing = self.missing.filter(|&missing| missing >= first);
        if self.missing.is_none()
            && let Some(kept) = self.kept.take()
            && let Some(install) = self.install.take()
        {
            return Action::Reuse { install, kept, misses: self.misses };
        }
        let last = self.missing.map_or(target, |missing| missing.min(target));
        Action::Request(PullWhat::Batches { first, last, max_bytes, committed })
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
