//! Handles compaction and repair of a replica's log. Both replace some of the log's files.

use flowstone_protocol::{ControlFormat, Offset, RaftIndex, Timestamp};
use flowstone_storage::injected_bugs::{Bug, is_injected};
use flowstone_storage::{Compaction, CompactionLimits, OffsetCopy, RepairDone, Settled, StorageError};

use super::Replica;
use crate::state_machine::Machine;

impl<M: Machine> Replica<M> {
    /// Starts and returns a compaction pass if one is due; see `Log::begin_compaction`. `memory_bytes` limits the
    /// memory in which the pass holds record keys, and `seed` seeds the hash of these keys. A pass that removes the
    /// records of erased keys goes first, and is also due in a topic that is not compacted.
    ///
    /// Only entries that a checkpoint covers can be compacted. If nothing else prevents a pass, requests a checkpoint
    /// ([`Replica::wants_checkpoint`]) and returns `None`.
    ///
    /// Compaction does not touch the entries that an active follower still lacks. If they were compacted, the follower
    /// would have to copy the compacted log instead of receiving the entries.
    pub fn begin_compaction(&mut self, memory_bytes: u64, seed: u64, now: Timestamp) -> Option<Compaction> {
        let is_compacted = self.log().config().compaction.is_some();
        if is_compacted {
            self.forget_aborts();
        } else if !self.log().must_erase() {
            return None;
        }
        let own = self.config.replica;
        let followers = self.raft.members().into_iter().filter(|member| member.replica != own && member.is_active);
        let up_to = followers.map(|member| member.matched).min().unwrap_or(RaftIndex::new(u64::MAX));
        let limits = CompactionLimits { up_to, memory_bytes, seed, now };
        let last_stable = self.last_stable_offset();
        self.raft.log_mut().remove_replaced();
        if let Some(pass) = self.begin_erasure(limits.clone()) {
            return Some(pass);
        }
        // A pass also deletes tombstones for their age.
        let limits = CompactionLimits { now: self.expiry.earliest(now)?, ..limits };
        let end = match self.held_from_compaction() {
            Some(held) => self.log().compaction_end(held)?.min(last_stable),
            None => last_stable,
        };
        if !self.log().is_compaction_due(end, &limits) {
            // A failed checkpoint is retried by the next round of retention.
            let awaits_checkpoint = !self.checkpoints.has_failed() && self.log().awaits_checkpoint(end, &limits);
            if awaits_checkpoint {
                self.checkpoints.want();
            }
            return None;
        }
        let settled = self.settled().below(end);
        let mut pass = self.raft.log_mut().begin_compaction(settled, limits)?;
        pass.keep_tombstones_from(now);
        Some(pass)
    }

    /// Returns how the partition's transactions have ended.
    pub(super) fn settled(&self) -> Settled {
        let aborted = self.machine.aborted_transactions(Offset::ZERO, Offset::new(i64::MAX), usize::MAX);
        Settled::new(self.last_stable_offset(), aborted)
    }

    /// Lets the state machine forget the aborted transactions whose records compaction has removed, from the disk and
    /// from the archive. Requests a pass if the machine still remembers too many.
    fn forget_aborts(&mut self) {
        // A running repair accepts sources that are compacted as far as was needed when it began.
        if self.log().is_compacting() {
            return;
        }
        let mut gone_to = self.log().aborts_gone_to();
        if is_injected(Bug::ForgetArchivedAborts) {
            gone_to = gone_to.max(self.log().first_local_offset());
        }
        self.machine.forget_aborts(gone_to);
        if let Some(offset) = self.machine.wants_clean_to() {
            self.want_clean_to(offset);
        }
    }

    /// Returns the offset up to which a log must be compacted to be used with this replica's state or checkpoint.
    pub fn aborts_forgotten_to(&self) -> Offset {
        self.machine.aborts_forgotten_to()
    }

    /// Requests compaction for another replica that wants to copy from this log, but has already dropped its tombstones
    /// below `offset`. Until this log is compacted that far, the copy could bring back deleted records.
    pub fn clean_for_copy(&mut self, offset: Offset) {
        self.want_clean_to(offset);
        // A leader compacts its objects first. A follower may wait for a leader that cannot, because it is the copier.
        if !self.leadership.is_serving() {
            self.raft.log_mut().need_clean_to(offset);
        }
    }

    /// Requests compaction of this log up to `offset`. Seals the active segment if necessary, because only sealed
    /// segments are compacted.
    fn want_clean_to(&mut self, offset: Offset) {
        let log = self.log();
        let is_due = log.config().compaction.is_some() && offset > log.cleanness().clean_to;
        drop(log);
        if is_due {
            self.raft.log_mut().want_clean_to(offset);
            if let Err(error) = self.seal_at(offset.plus(-1)) {
                tracing::debug!(tp = %self.config.tp, %error, "cannot seal a segment: the log accepts no writes");
            }
        }
    }

    /// Applies the result of one compaction step to the log. If the replica was reopened after the compaction began,
    /// ignores the result and returns false.
    pub fn compacted(&mut self, compaction: &mut Compaction) -> bool {
        let is_own = self.log().has_begun(compaction);
        if is_own {
            let before = self.log().sealed_records();
            self.raft.log_mut().compacted(compaction);
            let after = self.log().sealed_records();
            self.records.replaced(before, after);
        }
        is_own
    }

    /// Seals the active segment if it contains `offset` and that offset is committed. This allows a repair, because
    /// only sealed segments can be repaired. Other replicas need not seal their segments, because segment boundaries
    /// may differ between replicas.
    ///
    /// # Errors
    /// The log accepts no more writes.
    pub fn seal_at(&mut self, offset: Offset) -> Result<(), StorageError> {
        let log = self.log();
        // A committed control batch that takes no offset may lie at the high watermark.
        let is_committed = offset < log.high_watermark()
            || (offset == log.high_watermark() && log.control_format() == ControlFormat::WithoutOffset);
        let is_due = is_committed && log.is_in_active_segment(offset) && !self.truncation.is_waiting();
        drop(log);
        if is_due {
            self.raft.log_mut().seal()?;
        }
        Ok(())
    }

    /// Replaces a damaged log file by its repaired copy. Returns false if other parts of the file are still damaged.
    ///
    /// # Errors
    /// The repair failed. The log is unchanged.
    pub fn repaired(&mut self, done: RepairDone) -> Result<bool, StorageError> {
        self.raft.log_mut().repaired(done)
    }

    /// Replaces damaged log files with the segments in `copy`, which were fetched from another replica. The caller must
    /// then send `Event::Recount` to update the record count.
    pub fn copied(&mut self, copy: &mut OffsetCopy) {
        self.raft.log_mut().copied(copy);
    }

    /// Deletes log files that compaction or repair has replaced, once no reader uses them any more.
    pub fn remove_replaced(&mut self) {
        self.raft.log_mut().remove_replaced();
    }
}
