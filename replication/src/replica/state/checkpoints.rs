//! [`Checkpoints`]: decides when a checkpoint is due, and tracks the one that is being written.

use bytes::Bytes;
use flowstone_protocol::{Offset, RaftIndex};
use flowstone_storage::{Catalog, Erasures, MachineState};

use super::log_flushes::WriteNumber;

/// Tracks when a replica needs its next checkpoint, and the progress of the checkpoint that is being taken.
#[derive(Debug, Default)]
pub(crate) struct Checkpoints {
    /// Number of entries that were applied since the last checkpoint was taken. The field `bytes` has the total size of
    /// these entries.
    entries: u64,
    bytes: u64,
    is_wanted: bool,
    /// Whether writing the last checkpoint failed. It is retried at the next periodic check of the log's retention
    /// limits.
    has_failed: bool,
    progress: Progress,
}

#[derive(Debug, Default)]
enum Progress {
    #[default]
    None,
    /// The state for the checkpoint is captured. It is written once the entries that it covers are flushed.
    Taken(Box<CheckpointState>),
    Writing,
}

/// Content of a checkpoint: the replica's state after applying all log entries up to the Raft index `applied`.
#[derive(Debug)]
pub(crate) struct CheckpointState {
    pub(crate) applied: RaftIndex,
    pub(crate) log_start: Offset,
    pub(crate) catalog: Catalog,
    pub(crate) erasures: Erasures,
    pub(crate) membership: Bytes,
    pub(crate) machine: MachineState,
    /// Sequence number of a write to the log. The checkpoint may be saved only once the log is flushed up to this
    /// write, because all entries that the checkpoint covers are durable then.
    pub(crate) write: WriteNumber,
}

impl Checkpoints {
    /// Counts one applied entry of size `bytes` towards the next checkpoint.
    pub(crate) fn applied(&mut self, bytes: u64) {
        self.entries += 1;
        self.bytes += bytes;
    }

    /// Returns the number of entries applied since the last checkpoint was taken.
    pub(crate) fn entries(&self) -> u64 {
        self.entries
    }

    /// Requests a checkpoint even if few entries were applied since the last one.
    pub(crate) fn want(&mut self) {
        self.is_wanted = true;
    }

    /// Returns whether a checkpoint is requested and at least one entry was applied since the last one.
    pub(crate) fn is_requested(&self) -> bool {
        self.is_wanted && self.entries > 0
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.has_failed
    }

    /// Requests a new checkpoint if writing the previous one failed.
    pub(crate) fn retry(&mut self) {
        self.is_wanted |= std::mem::take(&mut self.has_failed);
    }

    /// Returns whether to take a checkpoint now: one was requested, or `entries_max` entries or `bytes_max` bytes were
    /// applied since the last one. Always `false` while a checkpoint is in progress, or if no entry was applied.
    pub(crate) fn is_due(&self, entries_max: u64, bytes_max: u64) -> bool {
        matches!(self.progress, Progress::None)
            && self.entries > 0
            && (self.is_wanted || self.entries >= entries_max || self.bytes >= bytes_max)
    }

    /// Starts a checkpoint with the content `state`. The checkpoint is written later, once the log is flushed.
    pub(crate) fn begin(&mut self, state: CheckpointState) {
        *self = Self { progress: Progress::Taken(Box::new(state)), ..Self::default() };
    }

    /// Returns whether a checkpoint has been started, but must wait for a flush of the log before it can be written.
    pub(crate) fn wait_for_flush(&self) -> bool {
        matches!(self.progress, Progress::Taken(_))
    }

    /// Returns the content of the pending checkpoint, and marks the checkpoint as being written. Returns `None` if none
    /// is pending, or if the log entries that it covers are not all flushed yet. `flushed` is the sequence number of
    /// the last flushed log write.
    pub(crate) fn take_flushed(&mut self, flushed: WriteNumber) -> Option<CheckpointState> {
        match &self.progress {
            Progress::Taken(state) if state.write <= flushed => {}
            _ => return None,
        }
        match std::mem::replace(&mut self.progress, Progress::Writing) {
            Progress::Taken(state) => Some(*state),
            Progress::None | Progress::Writing => unreachable!("the state was checked above"),
        }
    }

    /// Marks the checkpoint in progress as finished. `has_succeeded` is whether its file was written.
    pub(crate) fn end(&mut self, has_succeeded: bool) {
        self.progress = Progress::None;
        if !has_succeeded {
            // The entries since the last checkpoint still need one.
            self.entries = self.entries.max(1);
            self.has_failed = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::log_flushes::LogFlushes;
    use super::*;
    use crate::request::FlushMode;

    #[test]
    fn checkpoint_is_written_after_the_flush_of_its_entries() {
        let mut flushes = LogFlushes::new(FlushMode::Relaxed);
        flushes.wrote();
        let mut checkpoints = Checkpoints::default();
        checkpoints.want();
        assert!(!checkpoints.is_due(10, 10), "there is nothing to store");
        checkpoints.applied(1);
        assert!(checkpoints.is_due(10, 10));
        checkpoints.begin(CheckpointState {
            applied: RaftIndex::new(1),
            log_start: Offset::ZERO,
            catalog: Catalog::default(),
            erasures: Erasures::default(),
            membership: Bytes::new(),
            machine: Bytes::new().into(),
            write: flushes.written(),
        });
        assert!(checkpoints.take_flushed(flushes.flushed()).is_none());
        flushes.begin(0);
        flushes.end(0, true);
        assert!(checkpoints.take_flushed(flushes.flushed()).is_some());
        checkpoints.applied(100);
        assert!(!checkpoints.is_due(10, 10), "one at a time");
        checkpoints.end(true);
        assert!(checkpoints.is_due(10, 10));
    }

    #[test]
    fn failed_checkpoint_is_retried_on_request() {
        let mut checkpoints = Checkpoints::default();
        checkpoints.end(false);
        assert!(checkpoints.has_failed() && !checkpoints.is_due(10, 10));
        checkpoints.retry();
        assert!(!checkpoints.has_failed() && checkpoints.is_due(10, 10));
    }
}
