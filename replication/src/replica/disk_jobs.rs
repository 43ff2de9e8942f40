//! Starts a replica's log flushes and checkpoints, and handles their completion.

use bytes::Bytes;
use flowstone_protocol::{RaftIndex, Timestamp};
use flowstone_storage::injected_bugs::{Bug, is_injected};
use flowstone_storage::{Checkpoint, CheckpointDone, FlushDone, HardState, Log};

use super::Replica;
use super::state::CheckpointState;
use crate::effects::{Effects, Ended, FlushOrder, HardStateNumber};
use crate::state_machine::Machine;

impl<M: Machine> Replica<M> {
    /// Requests a log flush if a response, a message or a checkpoint is waiting for a flush. Also requests the write of
    /// a pending checkpoint once all its log entries are flushed.
    pub(super) fn order_disk_jobs(&mut self, fx: &mut Effects<M>) {
        let is_wanted = self.flushes.is_wanted()
            || self.checkpoints.wait_for_flush()
            || self.truncation.is_waiting()
            || self.is_flush_waited_for();
        if is_wanted && let Some(job) = self.raft.log_mut().flush_job() {
            fx.flush = Some(FlushOrder { job, bytes: self.flushes.begin(self.raft.ticks()) });
        }
        if self.flushes.is_requested() && !self.is_dirty() {
            self.flushes.drop_request();
        }
        if let Some(state) = self.checkpoints.take_flushed(self.flushes.flushed()) {
            let log = self.raft.log_mut();
            let checkpoint = log.new_checkpoint(state.applied, state.membership, Bytes::new());
            // Uses these fields of the time when the state was taken. Later entries may have changed them.
            let (log_start, catalog, erasures) = (state.log_start, state.catalog, state.erasures);
            let checkpoint = Checkpoint { log_start, catalog, erasures, ..checkpoint };
            fx.checkpoint = Some(log.checkpoint_job(checkpoint).with_machine(state.machine));
        }
    }

    /// Returns whether a message to another replica is held back until the log is flushed.
    pub(super) fn is_flush_waited_for(&self) -> bool {
        self.unflushed.wait_for_more_than(self.flushes.flushed())
    }

    pub(super) fn on_flushed(&mut self, done: FlushDone, fx: &mut Effects<M>) -> Result<(), Ended> {
        let flushed = self.raft.log_mut().flush_done(done);
        let counts = flushed.is_ok() || is_injected(Bug::IgnoreFailedFlush);
        let running = self.log().running_flushes();
        self.flushes.end(running, counts);
        if !counts {
            flushed?;
        }
        fx.flushed = Some(self.hard_state());
        Ok(())
    }

    /// Captures the replica's current state for a checkpoint, if one is due.
    pub(super) fn take_checkpoint(&mut self) {
        // A large state is written less often, so that it stays a small part of the writes.
        let erasures = (self.log().erasures().stored_bytes() as u64 >> 21).clamp(1, 32);
        let factor = (self.log().checkpoint().machine.len() as u64 >> 20).clamp(1, 8).max(erasures);
        let entries_max = self.config.checkpoint_entries.saturating_mul(erasures);
        if !self.checkpoints.is_due(entries_max, self.config.checkpoint_bytes.saturating_mul(factor)) {
            return;
        }
        let (log_start, flushed) = (self.log().log_start_to_store(), self.log().flushed_index());
        let (catalog, erasures) = (self.log().catalog().clone(), self.log().erasures().clone());
        self.checkpoints.begin(CheckpointState {
            applied: self.applied,
            log_start,
            catalog,
            erasures,
            membership: self.members.applied().encode(),
            machine: self.machine.capture(),
            // Under `FlushMode::Quorum` the entries are already flushed. Otherwise the checkpoint waits for a flush
            // that covers them.
            write: if self.applied <= flushed { self.flushes.flushed() } else { self.flushes.written() },
        });
    }

    pub(super) fn on_checkpoint_written(&mut self, done: CheckpointDone, now: Timestamp) -> Result<(), Ended> {
        let written = self.raft.log_mut().checkpoint_done(done);
        self.checkpoints.end(written.is_ok());
        match written {
            Ok(()) => {
                delete_trimmed(self.raft.log_mut());
                self.offload(now)?;
            }
            Err(error) if self.log().is_poisoned() => return Err(error.into()),
            // Without the checkpoint the log is still complete, but takes longer to replay, and trimmed segments keep
            // their disk space. A full disk accepts no entries that would make the next checkpoint due, so a retry is
            // scheduled.
            Err(error) => tracing::warn!(tp = %self.config.tp, %error, "cannot write a checkpoint"),
        }
        Ok(())
    }

    /// Adds a write of the Raft hard state to `fx`, the I/O actions that the caller will perform. Returns the sequence
    /// number of the write.
    pub(super) fn put_hard_state(&mut self, state: HardState, fx: &mut Effects<M>) -> HardStateNumber {
        let number = self.hard_states.put(state);
        fx.hard_state = Some((number, state));
        number
    }

    /// Returns the index of the last flushed log entry, excluding entries that a pending truncation will remove.
    pub(super) fn flushed_index(&self) -> RaftIndex {
        self.truncation.limit(self.log().flushed_index())
    }
}

/// Deletes the segments that lie below the log start and are covered by a durable checkpoint. A failed deletion is
/// retried at the next retention check, or when the replica is reopened.
pub(super) fn delete_trimmed(log: &mut Log) {
    if let Err(error) = log.delete_segments_below_checkpoint() {
        tracing::warn!(dir = %log.dir().display(), %error, "cannot delete old segments; trying again later");
    }
}
