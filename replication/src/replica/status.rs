//! Reports a replica's status to its shard (the thread that runs the replica) and to other callers.

use std::cell::Ref;

use flowstone_protocol::{Offset, RaftIndex, ReplicaId};
use flowstone_storage::{HardState, Log};
use raft::StateRole;

use super::Replica;
use super::config::ReplicaConfig;
use crate::membership::Membership;
use crate::request::{Health, ReplicaStatus, Role};
use crate::state_machine::Machine;

impl<M: Machine> Replica<M> {
    /// Returns whether the replica is the only member of its Raft group.
    pub fn is_alone(&self) -> bool {
        self.members.current().is_alone(self.config.replica)
    }

    /// Returns whether the replica is the only voter of its Raft group.
    pub fn is_only_voter(&self) -> bool {
        self.members.current().is_only_voter(self.config.replica)
    }

    /// Returns whether the replica is a voter of its Raft group.
    pub fn is_voter(&self) -> bool {
        self.members.current().votes(self.config.replica)
    }

    /// Returns whether the log needs another flush, because it has changes that are neither flushed nor covered by a
    /// running flush. Both writing entries and rolling a segment count as changes.
    pub fn is_dirty(&self) -> bool {
        self.flushes.is_dirty() || self.log().is_flush_due()
    }

    /// Returns whether the replica may have acknowledged entries before flushing them to disk, as the relaxed flush
    /// mode allows.
    pub fn is_relaxed(&self) -> bool {
        self.flushes.is_relaxed()
    }

    /// Returns whether writes are refused because the disk is full.
    pub fn is_disk_full(&self) -> bool {
        self.disk_full.is_some()
    }

    /// Returns whether any read waits for new records.
    pub fn has_parked_reads(&self) -> bool {
        !self.reads.is_empty()
    }

    /// Returns the number of entries that were applied since the last checkpoint.
    pub fn entries_since_checkpoint(&self) -> u64 {
        self.checkpoints.entries()
    }

    /// Returns whether a checkpoint was explicitly requested, or a failed checkpoint must be retried. Such a checkpoint
    /// is taken even if few entries were applied since the last one.
    pub fn wants_checkpoint(&self) -> bool {
        self.checkpoints.is_requested()
    }

    /// Returns the replica's settings.
    pub fn config(&self) -> &ReplicaConfig {
        &self.config
    }

    /// Returns the replica's log.
    pub fn log(&self) -> Ref<'_, Log> {
        self.raft.log()
    }

    /// Returns the replica's state machine.
    pub fn machine(&self) -> &M {
        &self.machine
    }

    /// Returns the members of the Raft group.
    pub fn membership(&self) -> &Membership {
        self.members.current()
    }

    /// Returns the id of the leader, if known.
    pub fn leader(&self) -> Option<ReplicaId> {
        self.raft.leader()
    }

    /// Returns the current term, vote and flushed index.
    pub fn hard_state(&self) -> HardState {
        HardState { flushed: self.flushed_index(), ..self.hard_states.last() }
    }

    /// Returns the index of the last entry that counts as persisted for Raft. The flush mode decides whether an entry
    /// must be flushed to count.
    pub fn persisted(&self) -> RaftIndex {
        self.raft.persisted()
    }

    /// Returns the index of the last entry that is known to be committed. This replica may not have persisted or
    /// applied it yet.
    pub fn committed(&self) -> RaftIndex {
        self.raft.committed()
    }

    /// Returns the index of the last entry that the state machine has received.
    pub fn applied(&self) -> RaftIndex {
        self.applied
    }

    /// Returns the replica's status.
    pub fn status(&self) -> ReplicaStatus {
        let log = self.log();
        ReplicaStatus {
            role: match self.raft.role() {
                StateRole::Leader if self.leadership.is_serving() => Role::Leader,
                StateRole::Leader => Role::Elected,
                StateRole::Candidate | StateRole::PreCandidate => Role::Candidate,
                StateRole::Follower if self.is_voter() => Role::Follower,
                StateRole::Follower => Role::Learner,
            },
            term: self.raft.term(),
            log_start: log.log_start(),
            high_watermark: log.high_watermark(),
            last_stable_offset: self.last_stable_offset(),
            end_offset: log.end_offset(),
            size_bytes: log.size_bytes(),
            records: self.records.get(),
            health: if self.disk_full.is_some() { Health::DiskFull } else { Health::Ok },
            leader: self.raft.leader(),
            leader_broker: None,
            is_voter: self.is_voter(),
            archive: self.archive_status(),
        }
    }

    /// Returns the last stable offset: the exclusive upper bound for `read_committed` consumers.
    pub(super) fn last_stable_offset(&self) -> Offset {
        let log = self.log();
        self.machine.last_stable_offset(log.high_watermark()).max(log.log_start())
    }
}
