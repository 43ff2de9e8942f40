//! Invariants that the simulator checks after every step of every replica. Each has its own file.

mod acknowledged_is_committed;
mod committed_never_changes;
mod committed_on_quorum;
mod dense_offsets;
mod leader_completeness;
mod local_or_archived;
mod log_matching;
mod move_keeps_majority;
mod nothing_goes_back;
mod one_leader_per_term;
mod promoted_has_caught_up;
mod replay_equals;
mod votes_are_kept;

use std::fmt::Debug;

use flowstone_protocol::{Offset, RaftIndex, ReplicaId, Term, TopicPartition};
use flowstone_replication::{PeerMessage, Replica, ReplicaStatus, Role};
use flowstone_storage::EpochStart;

use super::machine::{Heard, Listener, SimMachine};

/// Result of checking an invariant. The error says what was expected and what was found.
pub(crate) type Held = Result<(), String>;

/// Last position in a partition's log that survived a forced recovery. Such a recovery continues from a single replica
/// after the partition has lost its majority.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Cut {
    /// Raft index of the last entry that survived the partition's forced recovery.
    pub(crate) index: u64,
    /// Offset after the last entry that survived a forced recovery, which restores a partition from a single replica.
    pub(crate) offset: Offset,
}

/// What the metadata has decided about the voters of a partition.
#[derive(Debug)]
pub(crate) enum Assigned {
    /// These are its voters: it was created or recovered, or has come to rest.
    Voters(Vec<ReplicaId>),
    /// These become its voters, and that cannot be cancelled.
    Target(Vec<ReplicaId>),
}

/// A replica and its current status, as passed to the invariant checks.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Sight<'a> {
    pub(crate) who: Listener,
    pub(crate) replica: &'a Replica<SimMachine>,
    pub(crate) status: &'a ReplicaStatus,
    /// Number that changes each time the replica is reopened.
    pub(crate) life: u64,
    /// Whether the topic has `flowstone.flush=relaxed`, so that entries count as flushed as soon as they are written.
    pub(crate) is_relaxed: bool,
}

impl Sight<'_> {
    pub(crate) fn leads(&self) -> bool {
        matches!(self.status.role, Role::Elected | Role::Leader)
    }
}

/// State of a replica when the simulator last checked the invariants on it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Seen {
    /// Number that changes each time the replica is reopened.
    pub(crate) life: u64,
    /// Summary of the replica's state at the last invariant check. The next check is skipped while the summary stays
    /// the same. `None` means that the next check must run.
    pub(crate) glance: Option<Glance>,
}

/// Summary of a replica's state. The simulator skips the check [`Invariant::replica`] while the summary is unchanged.
/// That check also reads the committed entries; everything else that it reads is in this summary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Glance {
    role: Role,
    term: Term,
    applied: RaftIndex,
    log_start: Offset,
    local_start: Offset,
    high_watermark: Offset,
    last: RaftIndex,
    /// Last leader epoch in the replica's log. A change of this value reveals that a new leader has overwritten
    /// entries, even if the log's length is unchanged.
    epoch: Option<EpochStart>,
    flushed: RaftIndex,
    answered_for: RaftIndex,
}

impl Glance {
    pub(crate) fn of(replica: &Replica<SimMachine>, status: &ReplicaStatus) -> Self {
        let log = replica.log();
        Self {
            role: status.role,
            term: status.term,
            applied: replica.applied(),
            log_start: status.log_start,
            local_start: log.first_local_offset(),
            high_watermark: status.high_watermark,
            last: log.last_index(),
            epoch: log.epochs().last().copied(),
            flushed: log.flushed_index(),
            answered_for: replica.hard_state().flushed,
        }
    }
}

/// A guarantee that must hold after every step of the simulation. The simulator passes all events to this trait's
/// methods, which return an error if the guarantee is violated.
pub(crate) trait Invariant: Debug {
    /// Checks a replica whose state has changed since the previous check.
    fn replica(&mut self, _sight: &Sight<'_>) -> Held {
        Ok(())
    }

    /// Checks an event that a replica's state machine has reported, for example that it has applied a committed entry.
    fn heard(&mut self, _who: Listener, _what: &Heard) -> Held {
        Ok(())
    }

    /// Checks a Raft message that a replica sends.
    fn sent(&mut self, _tp: TopicPartition, _message: &PeerMessage) -> Held {
        Ok(())
    }

    /// Checks an `acks=quorum` acknowledgement to a producer. `_next` is the offset after the acknowledged batch.
    fn acknowledged(&mut self, _tp: TopicPartition, _next: Offset) -> Held {
        Ok(())
    }

    /// Tells the invariant that a replica's disk was wiped or damaged. The invariant should forget that replica's
    /// entries and votes.
    fn damaged(&mut self, _who: Listener) {}

    /// Tells the invariant that a partition lost its majority and was recovered from a single replica. The invariant
    /// should forget the log entries after the position `_cut`, because they were lost.
    fn recovered(&mut self, _tp: TopicPartition, _cut: Cut) {}

    /// Tells the invariant which voters a partition has, or will have.
    fn assigned(&mut self, _tp: TopicPartition, _assigned: &Assigned) {}

    /// Tells the invariant that a leader promotes a replica whose broker it knows to be down.
    fn promoted_while_down(&mut self, _who: Listener) {}

    /// Checks a replica at the end of a run, when all faults have ended and no message is in transit.
    fn at_rest(&mut self, _sight: &Sight<'_>) -> Held {
        Ok(())
    }

    /// Tells the invariant that a replica has closed or failed. Anything that the replica did after it was last checked
    /// remains unobserved.
    fn ended(&mut self, _who: Listener) {}

    /// Records that a replica crashed in the middle of a disk operation. It is unknown whether the operation took
    /// effect.
    fn interrupted(&mut self, _who: Listener) {}
}

/// Returns all invariants with their names.
pub(crate) fn all() -> Vec<(&'static str, Box<dyn Invariant>)> {
    vec![
        ("one leader per term", Box::<one_leader_per_term::OneLeaderPerTerm>::default()),
        ("log matching", Box::<log_matching::LogMatching>::default()),
        ("leader completeness", Box::<leader_completeness::LeaderCompleteness>::default()),
        ("committed on a quorum", Box::<committed_on_quorum::CommittedOnQuorum>::default()),
        ("committed never changes", Box::<committed_never_changes::CommittedNeverChanges>::default()),
        ("nothing goes back", Box::<nothing_goes_back::NothingGoesBack>::default()),
        ("votes are kept", Box::<votes_are_kept::VotesAreKept>::default()),
        ("promoted has caught up", Box::<promoted_has_caught_up::PromotedHasCaughtUp>::default()),
        ("a move keeps its majority", Box::<move_keeps_majority::MoveKeepsMajority>::default()),
        ("replay equals", Box::<replay_equals::ReplayEquals>::default()),
        ("dense offsets", Box::<dense_offsets::DenseOffsets>::default()),
        ("acknowledged is committed", Box::<acknowledged_is_committed::AcknowledgedIsCommitted>::default()),
        ("local or archived", Box::<local_or_archived::LocalOrArchived>::default()),
    ]
}
