//! Retention on the leader: deletes old records and expires the state of idle producers.

use flowstone_protocol::{ControlType, Error, Offset, RaftIndex, Timestamp};
use flowstone_storage::{LogStart, RetentionConfig};

use super::Replica;
use super::disk_jobs::delete_trimmed;
use crate::effects::Ended;
use crate::shard::wall_clock::Expiry;
use crate::state_machine::Machine;

/// Number of bytes after the checkpoint from which a retention run requests the next one. A start after a crash then
/// reads little more than the writes of one retention interval, however many partitions have written before.
const PERIODIC_CHECKPOINT_BYTES: u64 = 4 << 20;

impl<M: Machine> Replica<M> {
    /// Sets the time by which the next steps and compaction passes delete data for its age.
    pub fn set_expiry(&mut self, expiry: Expiry) {
        self.expiry = expiry;
    }

    /// Returns how many bytes of the log's segments lie below its start. Never waits for the disk.
    pub(crate) fn trimmed_bytes(&mut self) -> u64 {
        let log = self.raft.log_mut();
        match log.log_start() {
            Offset::ZERO => 0,
            start => log.size_bytes().saturating_sub(log.bytes_from(start)),
        }
    }

    /// Returns the retention limits in effect. Omits the time limit while deletion by age is paused.
    pub(super) fn retention(&self) -> RetentionConfig {
        let time = self.config.retention.time.filter(|_| self.expiry != Expiry::Paused);
        RetentionConfig { time, ..self.config.retention }
    }

    /// Returns whether a retention run may have work to do: records, tombstones or producer state to delete, a
    /// checkpoint to write, or a catalog to change. This cheap test lets a broker skip most of its idle partitions.
    pub fn may_retain(&self, now: Timestamp) -> bool {
        self.checkpoints.has_failed()
            || self.log().bytes_after_checkpoint() >= PERIODIC_CHECKPOINT_BYTES
            || self.machine.may_expire()
            || self.recent_keys.is_in_use()
            || self.change_for_settings().is_some()
            || self.tombstone_expiry(now).is_some()
            || self.log().may_retain(&self.config.retention, now)
    }

    /// Runs retention. Proposes Raft entries that advance the log start and expire idle producers, and deletes local
    /// segments that are no longer needed.
    pub(super) fn delete_old(&mut self, now: Timestamp) -> Result<(), Ended> {
        self.checkpoints.retry();
        if self.log().bytes_after_checkpoint() >= PERIODIC_CHECKPOINT_BYTES {
            self.checkpoints.want();
        }
        let mut retention = self.retention();
        let log = self.raft.log_mut();
        let earliest = self.expiry.earliest(now);
        if let Some(earliest) = earliest {
            log.note_times(self.expiry.present(now), earliest);
        }
        // During a pause, `retention` has no time limit.
        let earliest = earliest.unwrap_or(now);
        if self.machine.last_stable_offset(log.high_watermark()) < log.high_watermark() {
            // The records of an open transaction become readable with its end. Their time begins then.
            retention.time = None;
        }
        log.roll_if_due_by(&retention, now, earliest)?;
        self.retain(earliest);
        self.expire(now);
        self.expire_tombstones(now);
        let stable = self.last_stable_offset();
        self.recent_keys.expire(stable, now);
        self.follow_archive_settings();
        delete_trimmed(self.raft.log_mut());
        self.offload(now)?;
        self.remove_replaced();
        Ok(())
    }

    /// Proposes to advance the log start past the records that exceed the retention limits. Ages are measured with the
    /// earliest clock, which shows `now`. Each replica moves its log start when it applies the proposal.
    fn retain(&mut self, now: Timestamp) {
        if !self.leadership.may_propose_log_start() || !self.raft.takes_proposals() {
            return;
        }
        let (retention, last_stable) = (self.retention(), self.last_stable_offset());
        let log = self.raft.log_mut();
        let (log_start, high_watermark) = (log.log_start(), log.high_watermark());
        let mut target = log.retention_target(&retention, now);
        if target.is_some_and(|target| target > last_stable) && last_stable < high_watermark {
            // Records of an open transaction are not deleted for their age: nobody could read them after its commit.
            // They may be for the size of the log, as the disk could become full before the transaction times out.
            target = log.retention_target(&RetentionConfig { time: None, ..retention }, now).max(Some(last_stable));
        }
        let target =
            target.map(|target| self.held_from_retention(now).unwrap_or(target).min(target).min(high_watermark));
        if let Some(target) = target.filter(|target| *target > log_start) {
            // If the disk has no space for the entry, the next round tries again.
            let is_proposed = self.accept_log_start(target).is_ok();
            self.leadership.set_log_start_proposed(is_proposed);
        }
    }

    /// Proposes a Raft entry that moves the log start offset to `to`, and returns the entry's index.
    ///
    /// The entry also stores the offset after the last deleted data record. That offset may be below `to`, because
    /// control batches may follow the record. A consumer whose position lies between the two offsets has missed no
    /// records.
    pub(super) fn accept_log_start(&mut self, to: Offset) -> Result<RaftIndex, Error> {
        // Records of aborted transactions count as records here. So a reader of committed transactions that stopped
        // before them gets OFFSET_OUT_OF_RANGE once they are deleted, although it has missed nothing. To exclude them,
        // the headers of deleted batches would have to be read from the disk, which would block the shard.
        let log = self.raft.log_mut();
        let (known, log_start) = (log.records_end_below(to), log.log_start());
        let records_end = match known {
            Ok(Some(end)) => end,
            // None of the deleted records is in a file that still exists.
            Ok(None) => self.machine.records_end(log_start),
            Err(error) => {
                tracing::warn!(
                    tp = %self.config.tp, %error,
                    "cannot determine the end of the deleted records: readers below the new log start get \
                     OFFSET_OUT_OF_RANGE"
                );
                to
            }
        };
        self.accept_control(ControlType::LogStart, LogStart { offset: to, records_end: Some(records_end) }.encode())
    }

    /// Proposes to expire producers that have been idle for too long, as the leader has measured it. Each replica
    /// drops their state when it applies the proposal.
    fn expire(&mut self, now: Timestamp) {
        if self.leadership.is_serving()
            && let Some(steady) = self.expiry.steady(now)
            && self.raft.takes_proposals()
            && let Some(payload) = self.machine.expired(steady)
            // If the disk has no space for the entry, the next round tries again.
            && let Err(error) = self.accept_control(ControlType::ProducerExpiry, payload)
        {
            tracing::debug!(tp = %self.config.tp, %error, "cannot expire idle producers now; trying again later");
        }
    }
}
