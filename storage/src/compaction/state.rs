//! The state that a log keeps between compaction passes.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use flowstone_protocol::Offset;

use super::manifest::Cleaning;
use crate::disk::Disk;
use crate::error::StorageError;
use crate::segment::slots::SealedFiles;

/// State of a log's compaction between passes.
#[derive(Debug)]
pub(crate) struct LogCompaction {
    /// Number of compacted segments. They come first in the log's list of sealed segments.
    pub(crate) cleaned_segments: usize,
    pub(crate) cleaning: Cleaning,
    /// State shared with a background job that compacts the log or repairs a compacted segment. The `Arc`'s reference
    /// count shows whether such a job is running.
    pub(super) busy: Arc<Busy>,
    /// `None` in a log that has had nothing to do with compaction since it was opened, as most have.
    pub(super) pending: Option<Box<Pending>>,
}

/// What earlier passes and other replicas leave for the next pass.
#[derive(Debug, Default)]
pub(super) struct Pending {
    /// Offset up to which this log must be compacted before another replica can copy from it.
    pub(super) wanted_to: Offset,
    /// Offset up to which this log must be compacted even if its objects are not.
    pub(super) needed_to: Offset,
    /// Segment files that compaction has replaced, but that readers may still be using.
    pub(super) replaced: Vec<Arc<SealedFiles>>,
    /// Whether a pass that erases has begun, and a due compaction has not had its turn since.
    pub(super) has_erased: bool,
}

impl LogCompaction {
    pub(crate) fn opened(cleaning: Cleaning, cleaned_segments: usize) -> Self {
        Self { cleaned_segments, cleaning, busy: Arc::default(), pending: None }
    }

    pub(super) fn pending(&self) -> &Pending {
        static NOTHING: Pending =
            Pending { wanted_to: Offset::ZERO, needed_to: Offset::ZERO, replaced: Vec::new(), has_erased: false };
        self.pending.as_deref().unwrap_or(&NOTHING)
    }

    pub(super) fn pending_mut(&mut self) -> &mut Pending {
        self.pending.get_or_insert_default()
    }
}

/// State that a log shares with a running job that rewrites the log's compacted segments. The job is either a
/// compaction pass or the repair of a damaged segment.
#[derive(Debug, Default)]
pub(crate) struct Busy {
    /// Whether the list of compacted segments on disk may differ from the list in memory. True if writing the list
    /// failed, or if a new list was written and the log has not switched to it yet.
    is_unsure: AtomicBool,
}

impl Busy {
    /// Writes a new list of the log's compacted segments to disk. Afterwards the log must switch to that list in memory
    /// too, and call [`Self::mark_applied`].
    pub(super) fn write(&self, cleaning: &Cleaning, disk: &Arc<dyn Disk>, dir: &Path) -> Result<(), StorageError> {
        self.is_unsure.store(true, Ordering::Relaxed);
        cleaning.write(disk, dir)
    }

    pub(super) fn mark_applied(&self) {
        self.is_unsure.store(false, Ordering::Relaxed);
    }

    /// Returns whether the list of compacted segments on disk may differ from the list in memory.
    pub(super) fn is_unsure(&self) -> bool {
        self.is_unsure.load(Ordering::Relaxed)
    }

    /// Writes `known`, the in-memory list of compacted segments, to disk if the list on disk may differ. Call this
    /// before creating a segment. The new segment could otherwise overwrite a file that the list on disk still refers
    /// to.
    pub(super) fn rewrite_if_unsure(
        &self,
        known: &Cleaning,
        disk: &Arc<dyn Disk>,
        dir: &Path,
    ) -> Result<(), StorageError> {
        if self.is_unsure() {
            self.write(known, disk, dir)?;
            self.mark_applied();
        }
        Ok(())
    }
}
