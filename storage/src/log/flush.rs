//! Flushes of a log. A flush covers all entries that were written before it began. Only small flushes through the
//! journal overlap; every other runs alone.

use std::path::Path;
use std::sync::Arc;

use flowstone_protocol::RaftIndex;

use super::Log;
use super::journaled::SegmentFlush;
use super::running_flushes::RunningFlushes;
use crate::disk::{Disk, DiskFile, OpenMode};
use crate::error::StorageError;
use crate::journal::segment::JournaledSegments;
use crate::journal::{Append, ENTRY_BYTES_MAX};
use crate::segment::segment_name::SegmentName;

/// A flush of all entries written before the job was created. Run it on a thread pool and pass the result to
/// [`Log::flush_done`].
#[derive(Debug)]
pub struct FlushJob {
    disk: Arc<dyn Disk>,
    dir: Arc<Path>,
    files: Vec<SegmentFlush>,
    /// Whether the directory must be flushed too. True if a segment was created or removed since the last flush.
    sync_dir: bool,
    /// What the journal can store in place of this flush.
    append: Option<Append>,
    around_cut: Option<Box<CutFiles>>,
    is_large: bool,
    covers: RaftIndex,
}

/// The further files that the flushes before and after a cut of the log cover.
#[derive(Debug)]
struct CutFiles {
    /// A cut makes the journal's entries invalid, so the segments must do without them first.
    journaled: JournaledSegments,
    /// The segment whose index file was cut.
    index_of: Option<SegmentName>,
}

impl FlushJob {
    /// Returns the index of the last entry that this flush makes durable.
    pub fn covers(&self) -> RaftIndex {
        self.covers
    }

    /// Flushes this job's segment files, and then the log's directory if it has changed.
    pub fn run(&self) -> FlushDone {
        FlushDone { covers: self.covers, flushed: self.flush(), used_journal: false }
    }

    /// Returns whether the job should go into a [`FlushGroup`](super::FlushGroup).
    pub fn is_for_journal(&self) -> bool {
        self.append.is_some()
    }

    /// Returns whether the job has so much to flush that small ones should not wait behind it.
    pub fn is_large(&self) -> bool {
        self.is_large
    }

    pub(super) fn append(&self) -> &Append {
        self.append.as_ref().expect("the job is for the journal")
    }

    /// Returns the result of this job, after the journal has made its bytes durable.
    pub(super) fn journaled(self) -> FlushDone {
        // If a flush of the segment has failed, its replay may have had a later entry of the log and not this one. The
        // segment then counts as complete, so the journal would not keep this entry. `run` only reports the failure.
        if self.append().segment.has_failed() {
            return self.run();
        }
        FlushDone { covers: self.covers, flushed: Ok(()), used_journal: true }
    }

    fn flush(&self) -> Result<(), StorageError> {
        // Oldest first: the flush of a growing segment can take long, and its entries are useless without the older ones.
        self.files.iter().try_for_each(|file| file.run(&self.dir))?;
        if let Some(files) = &self.around_cut {
            files.journaled.flush(&self.dir)?;
            if let Some(path) = files.index_of.map(|segment| segment.index_path(&self.dir)) {
                let index = self.disk.open(&path, OpenMode::ReadWrite);
                index.and_then(|index| index.sync_data()).map_err(StorageError::io("flush", &path))?;
            }
        }
        if self.sync_dir {
            self.disk.sync_dir(&self.dir).map_err(StorageError::io("flush", &self.dir))?;
        }
        Ok(())
    }
}

/// Result of a [`FlushJob`], for [`Log::flush_done`].
#[derive(Debug)]
pub struct FlushDone {
    covers: RaftIndex,
    flushed: Result<(), StorageError>,
    used_journal: bool,
}

impl FlushDone {
    /// Returns whether the flush failed.
    pub fn is_err(&self) -> bool {
        self.flushed.is_err()
    }
}

/// Tracks which entries and files of a log are flushed, and which flushes are running.
#[derive(Debug)]
pub(crate) struct Flushes {
    /// Index of the last entry that is known to be durable.
    flushed: RaftIndex,
    dirty: Dirty,
    running: RunningFlushes,
}

/// Writes to a log that no flush covers yet.
#[derive(Debug, Default)]
struct Dirty {
    /// Sealed segments with unflushed writes, oldest first.
    sealed: Vec<(SegmentName, Arc<dyn DiskFile>)>,
    /// Number of unflushed bytes in the active segment.
    active_bytes: u32,
    /// Whether segment files were created or removed since the directory was last flushed.
    dir: bool,
    /// Whether the log was written during a flush, since the last time that a flush began with none running.
    was_written_meanwhile: bool,
    /// Whether the log's own files must be flushed, because the log is about to be cut or has just been.
    own_files: bool,
    /// Whether the active segment's index file was cut.
    cut_index: bool,
}

impl Flushes {
    /// Creates the flush state for a log whose entries are all flushed. `flushed` is the index of the log's last entry.
    pub(crate) fn new(flushed: RaftIndex) -> Self {
        Self { flushed, dirty: Dirty::default(), running: RunningFlushes::default() }
    }

    /// Returns whether the sealed `segment` still needs to be flushed.
    pub(crate) fn needs(&self, segment: SegmentName) -> bool {
        self.written(segment).is_some()
    }

    /// Returns the file handle that was used to write a sealed segment. Returns `None` if the segment needs no flush. A
    /// flush must use this handle, because the operating system does not report write errors on other handles.
    pub(super) fn written(&self, segment: SegmentName) -> Option<&Arc<dyn DiskFile>> {
        self.dirty.sealed.iter().find(|(name, _)| *name == segment).map(|(_, file)| file)
    }

    /// Returns whether the directory may have changes that are not durable.
    pub(crate) fn is_dir_unsure(&self) -> bool {
        self.dirty.dir || self.is_running()
    }

    pub(super) fn is_running(&self) -> bool {
        self.running.len() > 0
    }

    pub(super) fn active_bytes(&self) -> u64 {
        self.dirty.active_bytes.into()
    }

    pub(super) fn was_written_meanwhile(&self) -> bool {
        self.dirty.was_written_meanwhile
    }

    /// Returns whether the next flush must cover a sealed segment, the directory or a cut.
    pub(super) fn has_more_than_appends(&self) -> bool {
        self.dirty.dir || !self.dirty.sealed.is_empty() || self.dirty.own_files
    }

    /// Makes a flush of the active segment due that does not use the journal.
    pub(super) fn want_own_files(&mut self) {
        self.dirty.own_files = true;
    }

    pub(super) fn note_index_cut(&mut self) {
        self.dirty.cut_index = true;
    }

    pub(super) fn note_written(&mut self, bytes: u64) {
        self.dirty.active_bytes = u32::try_from(self.active_bytes() + bytes).unwrap_or(u32::MAX);
    }

    pub(super) fn note_dir_changed(&mut self) {
        self.dirty.dir = true;
    }

    /// Queues a newly sealed segment for the next flush. This is necessary even if the segment's batches are durable:
    /// sealing cuts the preallocated zeros off the file, and that change must survive a power failure too.
    pub(super) fn note_sealed(&mut self, segment: SegmentName, file: Arc<dyn DiskFile>) {
        self.dirty.sealed.push((segment, file));
        self.dirty.active_bytes = 0;
        self.dirty.dir = true;
    }

    /// Removes the segments matching `is_gone` from the list of sealed segments to flush. Used when a sealed segment is
    /// replaced, or becomes the active segment again after a truncation.
    pub(crate) fn forget(&mut self, is_gone: impl Fn(SegmentName) -> bool) {
        self.dirty.sealed.retain(|(name, _)| !is_gone(*name));
    }

    /// Flushes the sealed segments that have writes which no earlier flush covers.
    pub(super) fn flush_sealed(&mut self, dir: &Path) -> Result<(), StorageError> {
        for (name, file) in std::mem::take(&mut self.dirty.sealed) {
            file.sync_data().map_err(StorageError::io_at("flush", || name.log_path(dir)))?;
        }
        Ok(())
    }

    /// Flushes the directory if it has changed since the last flush job was created.
    pub(super) fn flush_dir(&mut self, disk: &dyn Disk, dir: &Path) -> Result<(), StorageError> {
        if self.dirty.dir {
            disk.sync_dir(dir).map_err(StorageError::io("flush", dir))?;
            self.dirty.dir = false;
        }
        Ok(())
    }

    /// Updates the flush state after the entries from index `from` on were cut off.
    pub(super) fn note_truncated(&mut self, from: RaftIndex) {
        let before = RaftIndex::new(from.get() - 1);
        self.dirty.active_bytes = 0;
        if self.is_running() {
            // Older bytes may be covered by the running flush alone.
            self.flushed = self.flushed.min(before);
            self.running.truncate(before);
        } else {
            self.flushed = before;
        }
    }
}

impl Log {
    /// Returns a job that flushes all entries written so far. Returns `None` if no flush is needed, or if a running one
    /// must end first.
    pub fn flush_job(&mut self) -> Option<FlushJob> {
        let append =
            if self.is_flush_due() { self.append_for_journal() } else { Some(self.append_beside_running_flushes()?) };
        let job = self.take_dirty(append);
        self.flushes.running.begin(job.covers, job.append.as_ref().map(|append| append.bytes.len() as u32));
        Some(job)
    }

    /// Flushes a cut on the calling thread, if one is not durable yet. Other flushes may be running.
    pub(super) fn flush_cut(&mut self) -> Result<(), StorageError> {
        if self.flushes.dirty.own_files { self.take_dirty(None).flush() } else { Ok(()) }
    }

    /// Returns a job for all changes that no flush covers yet.
    fn take_dirty(&mut self, append: Option<Append>) -> FlushJob {
        self.journaled.drop_copy();
        let clean = Dirty { was_written_meanwhile: self.flushes.is_running(), ..Dirty::default() };
        let Dirty { sealed, active_bytes, dir: sync_dir, own_files, cut_index, .. } =
            std::mem::replace(&mut self.flushes.dirty, clean);
        let index_of = cut_index.then_some(self.active.name);
        let around_cut = own_files.then(|| Box::new(CutFiles { journaled: self.journaled.segments(), index_of }));
        let is_large = u64::from(active_bytes) > ENTRY_BYTES_MAX || !sealed.is_empty();
        let active = (active_bytes > 0 || own_files).then(|| (self.active.name, Arc::clone(&self.active.log)));
        let files = sealed.into_iter().chain(active).map(|(name, file)| self.journaled.flush_of(name, file)).collect();
        let (disk, dir, covers) = (Arc::clone(&self.disk), Arc::clone(&self.dir), self.last_index());
        FlushJob { disk, dir, files, sync_dir, append, around_cut, is_large, covers }
    }

    /// Returns what the journal must store for a flush that begins before the running ones have ended; `None` if no such
    /// flush is needed or allowed.
    fn append_beside_running_flushes(&mut self) -> Option<Append> {
        let bytes = self.flushes.active_bytes();
        if bytes == 0 || self.is_poisoned() {
            return None;
        }
        self.flushes.dirty.was_written_meanwhile = true;
        let may_overlap = self.journaled.is_slow() && self.flushes.running.allow(bytes);
        may_overlap.then(|| self.append_for_journal())?
    }

    /// Returns the number of flushes that have begun and do not count yet. A flush counts once it and all flushes before
    /// it have ended.
    pub fn running_flushes(&self) -> usize {
        self.flushes.running.len()
    }

    /// Returns whether a flush should start: the log is writable, has unflushed changes, and no flush is running.
    /// Rolling a segment counts as a change.
    pub fn is_flush_due(&self) -> bool {
        let is_dirty = self.flushes.active_bytes() > 0 || self.flushes.has_more_than_appends();
        is_dirty && !self.flushes.is_running() && !self.is_poisoned()
    }

    /// Returns the index of the last entry that is known to be durable.
    pub fn flushed_index(&self) -> RaftIndex {
        self.flushes.flushed
    }

    /// Handles the result of a flush and returns the flushed index. After a failed flush the log accepts no more
    /// writes.
    pub fn flush_done(&mut self, done: FlushDone) -> Result<RaftIndex, StorageError> {
        let covers = self.flushes.running.end(done.covers);
        self.used_journal = done.used_journal;
        done.flushed.map_err(|error| self.poisoned_by(error))?;
        self.check_writable()?;
        self.flushes.flushed = self.flushes.flushed.max(covers.unwrap_or(self.flushes.flushed));
        self.assert_boundaries();
        Ok(self.flushes.flushed)
    }

    /// Flushes the log on the calling thread, and returns the flushed index. No other flush may be running.
    pub fn flush(&mut self) -> Result<RaftIndex, StorageError> {
        self.check_writable()?;
        match self.flush_job() {
            Some(job) => self.flush_done(job.run()),
            None => Ok(self.flushes.flushed),
        }
    }
}
