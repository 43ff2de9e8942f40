//! Decides when a replica leaves its old records to the archive: it deletes archived segments, and lets new replicas
//! begin above them.
//!
//! The settings of a topic reach its replicas at different times, so they alone must not decide:
//!
//! 1. A follower learns of a local limit, and deletes archived segments.
//! 2. The leader still has older settings without the archive, and drops the catalog.
//! 3. The sweep deletes the objects.
//!
//! So a leader first marks the catalog as needed, through the Raft log. Replicas rely only on a catalog with this mark,
//! and such a catalog is never dropped.

use flowstone_protocol::{Offset, RaftIndex, Timestamp};
use flowstone_storage::segment_name::SegmentName;
use flowstone_storage::{CatalogChange, NoRepair, OffsetCopy};

use super::Replica;
use crate::archive::Offloading;
use crate::effects::Ended;
use crate::state_machine::Machine;

impl<M: Machine> Replica<M> {
    /// Sets which archived segments the replica may delete. A new replica deletes none.
    pub fn set_offloading(&mut self, offloading: Offloading) {
        self.offloading = offloading;
    }

    /// Returns the change that a leader must propose so that the catalog follows the topic's settings.
    pub(super) fn change_for_settings(&self) -> Option<CatalogChange> {
        let log = self.log();
        if !self.leadership.is_serving() || log.catalog().is_needed() {
            return None;
        }
        match log.config().archive {
            Some(archive) => archive.has_local_limit().then_some(CatalogChange::Needed),
            None => (!log.catalog().is_empty()).then_some(CatalogChange::Drop),
        }
    }

    /// Marks the catalog as needed if the topic has a local limit, and drops it if the topic is no longer archived.
    pub(super) fn follow_archive_settings(&mut self) {
        if let Some(change) = self.change_for_settings()
            // The next round of retention tries again.
            && let Err(error) = self.accept_catalog_change(&change)
        {
            tracing::debug!(tp = %self.config.tp, %error, ?change, "cannot change the catalog now; trying again later");
        }
    }

    /// Deletes the segments that are archived and beyond the topic's local retention.
    pub(super) fn offload(&mut self, now: Timestamp) -> Result<(), Ended> {
        // The log may close its active segment, which it must not do before a pending truncation.
        if !self.may_rely_on_archive() || self.truncation.is_waiting() {
            return Ok(());
        }
        let is_disk_short = self.offloading == Offloading::Early;
        // No timestamp is old at the time 0, and the limits on size still apply.
        let earliest = self.expiry.earliest(now).unwrap_or(Timestamp::new(0));
        let log = self.raft.log_mut();
        match log.offload(earliest, is_disk_short) {
            Ok(_) => {}
            Err(error) if log.is_poisoned() => return Err(error.into()),
            Err(error) => {
                tracing::warn!(tp = %self.config.tp, %error, "cannot delete archived segments; trying again later");
            }
        }
        if log.offload_awaits_checkpoint(earliest, is_disk_short) {
            self.checkpoints.want();
        }
        Ok(())
    }

    /// Deletes a damaged segment and all segments before it, if the archive has their records. Returns whether the
    /// segment is gone.
    pub fn offload_damaged(&mut self, segment: SegmentName) -> bool {
        if !self.may_rely_on_archive() {
            return false;
        }
        let (tp, file) = (self.config.tp, segment.log_file());
        let offloaded = self.raft.log_mut().offload_through(segment);
        match &offloaded {
            Ok(true) => tracing::info!(%tp, segment = file, "deleted a damaged segment: the archive has its records"),
            Ok(false) => {}
            Err(error) => tracing::warn!(%tp, segment = file, %error, "cannot delete a damaged, archived segment"),
        }
        offloaded.unwrap_or(false)
    }

    /// Starts repairing the damaged `segment` from a replica that has left the offsets below `start` to the archive.
    pub fn copy_tail_to(&mut self, segment: SegmentName, start: Offset) -> Result<OffsetCopy, NoRepair> {
        if !self.may_rely_on_archive() {
            return Err(NoRepair::NotTrimmed);
        }
        let copy = self.raft.log_mut().copy_tail_to(segment, start).unwrap_or_else(|error| {
            tracing::warn!(tp = %self.config.tp, %error, "cannot leave records to the archive for a repair");
            Err(NoRepair::NotTrimmed)
        });
        Ok(copy?.with_sources_clean_to(self.aborts_forgotten_to()))
    }

    /// Returns the offset and index at which a copy of this replica begins if it leaves out the archived records.
    /// Returns `None` if a copy must have all files.
    pub fn tail_start(&mut self) -> Option<(Offset, RaftIndex)> {
        if !self.may_rely_on_archive() {
            return None;
        }
        self.raft.log_mut().tail_start().unwrap_or_else(|error| {
            tracing::warn!(tp = %self.config.tp, %error, "cannot find the end of the archived records: copying all files");
            None
        })
    }

    /// Returns whether reads may be left to the objects of the durable checkpoint's catalog.
    ///
    /// They may not if the state machine has forgotten an aborted transaction whose records these objects still have.
    /// That happens in a topic that was compacted before it was archived.
    fn may_rely_on_archive(&self) -> bool {
        self.offloading != Offloading::Forbidden && {
            let log = self.log();
            self.machine.aborts_forgotten_to() <= log.checkpoint().catalog.clean_to().max(log.log_start())
        }
    }
}
