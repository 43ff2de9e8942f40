//! Checkpoints of a log: creates, writes and removes them.

use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use flowstone_basics::levels::gates;
use flowstone_protocol::{Offset, RaftIndex};

use super::Log;
use crate::checkpoint::{self, CREATION_TERM, Checkpoint, CheckpointDone, CheckpointJob};
use crate::error::StorageError;

impl Log {
    /// Returns the newest durable checkpoint.
    pub fn checkpoint(&self) -> &Checkpoint {
        &self.checkpoint
    }

    /// Returns the newest durable checkpoint and its file path, for
    /// [`checkpoint::read_file`]. A snapshot for another replica consists of this
    /// checkpoint and the log entries from the current [`Self::first_index`] on.
    pub fn newest_checkpoint_file(&self) -> (&Checkpoint, PathBuf) {
        (&self.checkpoint, self.dir.join(Checkpoint::file_name(self.checkpoint.applied)))
    }

    /// Returns the offset of the first Raft entry in the log, or the log's end offset if there is no entry. Compacted
    /// segments may hold records with lower offsets.
    pub fn first_offset(&self) -> Offset {
        self.first_raft_segment().base_offset
    }

    /// Returns the base offset and first Raft index of the oldest segment, compacted or not.
    pub fn local_start(&self) -> (Offset, RaftIndex) {
        let oldest = self.oldest_segment();
        (oldest.base_offset, oldest.first_index)
    }

    /// Returns the offset and index at which a copy of all segments begins.
    ///
    /// This differs from [`Self::local_start`] after a repair that has left out the first offsets of a segment. The
    /// segment's name then keeps its index, which is too low. A receiver refuses an index unless it knows the epoch of
    /// the entry before it, so the index is raised into the oldest known epoch.
    pub fn start_of_copy(&self) -> (Offset, RaftIndex) {
        let (offset, index) = self.local_start();
        match self.epochs.first() {
            Some(oldest) if offset > Offset::ZERO => (offset, index.max(oldest.index.next())),
            _ => (offset, index),
        }
    }

    /// Returns the log start for a new checkpoint. While the log [lacks its first segments](Self::lacks_first_segments),
    /// that is the start before their loss, so that each opening finds the loss again.
    pub fn log_start_to_store(&self) -> Offset {
        // A catalog has to begin at the log start.
        let keeps_loss = self.lacks_first_segments && !self.catalog.is_in_use();
        if keeps_loss { self.checkpoint.log_start } else { self.log_start }
    }

    /// Builds a checkpoint as of the log entry at index `applied`. `membership` and `machine` are the encoded Raft
    /// membership and state machine after that entry. Write the checkpoint with [`Self::checkpoint_job`] once the log
    /// is flushed up to that entry. It has the current log start, catalog and erased keys: the caller must replace
    /// them if later entries have changed them.
    ///
    /// If a segment's index file cannot be read, returns the newest durable checkpoint instead. Writing that checkpoint
    /// again has no effect.
    ///
    /// # Panics
    /// Panics if the entry `applied` is not committed.
    pub fn new_checkpoint(&mut self, applied: RaftIndex, membership: Bytes, machine: Bytes) -> Checkpoint {
        assert!(
            applied <= self.committed,
            "a checkpoint of {applied} in {}, committed only up to {}",
            self.dir.display(),
            self.committed
        );
        if applied <= self.checkpoint.applied {
            return Checkpoint::clone(&self.checkpoint);
        }
        let end_offset_at_applied = if applied == self.committed {
            self.high_watermark
        } else {
            match self.entry_meta(applied) {
                Ok(meta) => meta.last_offset.next(),
                Err(error) => {
                    tracing::error!(%error, "cannot create a checkpoint now");
                    return Checkpoint::clone(&self.checkpoint);
                }
            }
        };
        let epochs: Vec<_> = self.epochs.iter().copied().filter(|start| start.index <= applied).collect();
        // A log that was just opened has not been told the level yet, but its files may show that the gate is open.
        let keeps_arrivals = gates::ARRIVAL_TIMES.is_open_at(self.feature_level.max(self.identity.feature_level))
            || !self.checkpoint.arrivals.is_empty();
        Checkpoint {
            applied,
            term: epochs.last().and_then(|start| start.epoch.term()).unwrap_or(CREATION_TERM),
            log_start: self.log_start_to_store().min(end_offset_at_applied),
            end_offset_at_applied,
            membership,
            machine,
            epochs,
            catalog: self.catalog.clone(),
            erasures: self.erasures.clone(),
            arrivals: if keeps_arrivals { self.arrivals.below(end_offset_at_applied) } else { Vec::new() },
        }
    }

    /// Returns the job that writes a checkpoint and makes it durable. The job does nothing if the newest durable
    /// checkpoint is at least as new.
    ///
    /// # Panics
    /// Panics if the checkpoint is inconsistent, or if the log is not flushed up to the checkpoint. No durable file may
    /// depend on unflushed entries.
    pub fn checkpoint_job(&self, checkpoint: Checkpoint) -> CheckpointJob {
        assert!(
            checkpoint.applied <= self.flushed_index().max(self.checkpoint.applied),
            "a checkpoint of {} in {}, flushed only up to {}",
            checkpoint.applied,
            self.dir.display(),
            self.flushed_index(),
        );
        let is_new = checkpoint.applied > self.checkpoint.applied;
        if is_new && let Err(problem) = checkpoint.check() {
            panic!("invalid checkpoint of {} in {}: {problem:?}", checkpoint.applied, self.dir.display());
        }
        let (disk, dir, segments) = (Arc::clone(&self.disk), self.dir.to_path_buf(), self.journaled.segments());
        CheckpointJob { disk, dir, segments, checkpoint: Box::new(checkpoint), machine: None, is_new }
    }

    /// Handles the result of a checkpoint job. Keeps the previous checkpoint as a fallback and deletes older ones. If
    /// the job failed, the previous checkpoint stays current and the log stays writable, unless the flush of a segment
    /// has failed.
    ///
    /// The previous checkpoint is deleted too if the Raft membership has changed: a replica that restarted from that
    /// outdated checkpoint could hold an election among former members.
    pub fn checkpoint_done(&mut self, done: CheckpointDone) -> Result<(), StorageError> {
        done.written.map_err(|error| if self.journaled.has_failed() { self.poisoned_by(error) } else { error })?;
        if done.checkpoint.applied <= self.checkpoint.applied {
            return Ok(());
        }
        let before = std::mem::replace(&mut self.checkpoint, done.checkpoint);
        self.spare_checkpoint = (before.membership == self.checkpoint.membership).then_some(before.applied);
        // Ignore failures: an old file does no harm, and the next checkpoint tries to remove it again.
        let _ = self.remove_older_of(done.stored);
        Ok(())
    }

    /// Removes the checkpoints before the newest one, except the fallback. Tries all, and returns the first failure.
    pub(super) fn remove_older_checkpoints(&self) -> Result<(), StorageError> {
        self.remove_older_of(checkpoint::list(&*self.disk, &self.dir)?)
    }

    fn remove_older_of(&self, stored: Vec<RaftIndex>) -> Result<(), StorageError> {
        let mut removed = Ok(());
        for applied in stored {
            if applied < self.checkpoint.applied && Some(applied) != self.spare_checkpoint {
                let path = self.dir.join(Checkpoint::file_name(applied));
                removed = removed.and(self.disk.remove_file(&path).map_err(StorageError::io("remove", &path)));
            }
        }
        removed
    }

    /// Returns the index of the checkpoint that is kept as a fallback for the newest one. The log is opened from it if
    /// the newest checkpoint is damaged.
    pub fn spare_checkpoint(&self) -> Option<RaftIndex> {
        self.spare_checkpoint
    }

    /// Writes a checkpoint on the calling thread.
    pub fn write_checkpoint(&mut self, checkpoint: Checkpoint) -> Result<(), StorageError> {
        let job = self.checkpoint_job(checkpoint);
        self.checkpoint_done(job.run())
    }
}
