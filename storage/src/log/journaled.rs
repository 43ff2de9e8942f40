//! A log's use of the journal: its key, the copy of its newest bytes, and the segments of which the journal has bytes.

use std::path::Path;
use std::sync::Arc;

use super::Log;
use crate::disk::{DiskFile, OpenMode};
use crate::error::StorageError;
use crate::journal::entry::SegmentId;
use crate::journal::key::Key;
use crate::journal::segment::{JournaledSegment, JournaledSegments};
use crate::journal::{Append, ENTRY_BYTES_MAX, Journal, SmallFlush};
use crate::segment::segment_name::SegmentName;
use crate::testing::injected_bugs::{Bug, is_injected};

#[derive(Debug, Default)]
pub(crate) struct Journaled {
    journal: Option<Arc<Journal>>,
    /// `None` until the log first wants to use the journal.
    key: Option<Key>,
    /// The segments with entries under `key`: the active one, and sealed ones until they are flushed.
    segments: Vec<Arc<JournaledSegment>>,
    /// The bytes that no flush covers yet, while they are few. Reading them back could copy a page that the system has
    /// dropped after a write error.
    unflushed: Vec<u8>,
}

impl Journaled {
    pub(crate) fn with_key(key: Option<Key>) -> Self {
        Self { key, ..Self::default() }
    }

    pub(crate) fn key(&self) -> Option<Key> {
        self.key
    }

    /// Keeps a copy of `parts`, which were just appended. `unflushed_bytes` includes them.
    pub(super) fn copy<'a>(&mut self, parts: impl Iterator<Item = &'a [u8]>, unflushed_bytes: u64) {
        if self.key.is_none() || unflushed_bytes > ENTRY_BYTES_MAX {
            return self.drop_copy();
        }
        self.unflushed.reserve((unflushed_bytes as usize).saturating_sub(self.unflushed.len()));
        parts.for_each(|part| self.unflushed.extend_from_slice(part));
    }

    pub(super) fn drop_copy(&mut self) {
        self.unflushed = Vec::new();
    }

    /// Returns what flushes a segment that is written with `file`.
    pub(super) fn flush_of(&self, name: SegmentName, file: Arc<dyn DiskFile>) -> SegmentFlush {
        SegmentFlush { name, file, journaled: self.segment(name).cloned() }
    }

    /// Returns what makes the log independent of the journal, up to its latest flush.
    pub(super) fn segments(&self) -> JournaledSegments {
        JournaledSegments(self.segments.clone())
    }

    pub(super) fn is_slow(&self) -> bool {
        self.journal.as_ref().is_some_and(|journal| journal.is_slow())
    }

    pub(super) fn has_failed(&self) -> bool {
        self.segments.iter().any(|segment| segment.has_failed())
    }

    fn segment(&self, name: SegmentName) -> Option<&Arc<JournaledSegment>> {
        self.segments.iter().find(|segment| segment.id().name == name)
    }
}

/// The flush of one segment.
#[derive(Debug)]
pub(super) struct SegmentFlush {
    name: SegmentName,
    file: Arc<dyn DiskFile>,
    journaled: Option<Arc<JournaledSegment>>,
}

impl SegmentFlush {
    pub(super) fn run(&self, dir: &Path) -> Result<(), StorageError> {
        let flushed = match &self.journaled {
            Some(segment) => segment.flush_file(&self.file),
            None => self.file.sync_data(),
        };
        flushed.map_err(StorageError::io_at("flush", || self.name.log_path(dir)))
    }
}

impl Log {
    /// Lets the log's small flushes use the journal of its data directory. See [`FlushGroup`](super::FlushGroup).
    pub fn set_journal(&mut self, journal: Arc<Journal>) {
        self.journaled.journal = Some(journal);
    }

    pub(crate) fn journal(&self) -> Option<Arc<Journal>> {
        self.journaled.journal.clone()
    }

    /// Returns whether any bytes of the log may be durable only in the journal.
    pub fn depends_on_journal(&self) -> bool {
        self.journaled.segments.iter().any(|segment| segment.is_held())
    }

    /// Returns whether the byte at `position` of the segment file `file_name` may be durable only in the journal. If a
    /// read finds damage there, the system may have dropped a page that it could not write. Opening the log again
    /// brings it back.
    pub fn is_only_in_journal(&self, file_name: &str, position: u64) -> bool {
        let segment = SegmentName::of_log_file(file_name).and_then(|name| self.journaled.segment(name));
        segment.is_some_and(|segment| segment.is_unflushed_at(position))
    }

    /// Returns what the journal must store in place of the flush that is due. Returns `None` if the files themselves
    /// are to be flushed.
    pub(super) fn append_for_journal(&mut self) -> Option<Append> {
        let (name, can_wait) = (self.active.name, self.flushes.is_running());
        self.journaled.segments.retain(|it| it.id().name == name || it.is_held() || it.has_failed());
        let journal = self.journaled.journal.as_ref()?;
        let known = self.journaled.segment(name).cloned();
        let flush = SmallFlush {
            replica: self.identity.replica,
            bytes: self.flushes.active_bytes(),
            is_pressed: self.flushes.was_written_meanwhile() && self.journaled.is_slow(),
            can_wait,
            is_held: known.as_ref().is_some_and(|segment| segment.is_held()),
            headroom_bytes: self.config.headroom_on(&*self.disk),
        };
        // After a failure the flush of the segment reports it, so that the log is opened again.
        if flush.bytes == 0 || known.as_ref().is_some_and(|it| it.has_failed()) || !journal.admits(flush) {
            return None;
        }
        let Some(key) = self.journaled.key else {
            let key = journal.new_key();
            // Without a key the log is flushed by itself, and tries again. The next opening removes a leftover.
            self.journaled.key = self.disk.open(&key.path(&self.dir), OpenMode::CreateNew).is_ok().then_some(key);
            self.flushes.note_dir_changed();
            return None;
        };
        // A replay creates no file, so the segment and the key must be durable.
        if self.flushes.has_more_than_appends() && !is_injected(Bug::JournalAfterRoll) {
            return None;
        }
        if self.journaled.unflushed.len() as u64 != flush.bytes {
            return None;
        }
        let position = self.active.end - flush.bytes;
        let segment = known.unwrap_or_else(|| {
            let segment = journal.new_segment(SegmentId { tp: self.identity.topic_partition, key, name }, position);
            self.journaled.segments.push(Arc::clone(&segment));
            segment
        });
        segment.written(&self.active.log, self.active.end);
        Some(Append { segment, position, bytes: std::mem::take(&mut self.journaled.unflushed) })
    }

    /// Makes the journal's entries of this log invalid, before bytes of the log are replaced. The directory must be
    /// flushed before the next append.
    pub(super) fn end_key(&mut self) -> Result<(), StorageError> {
        self.journaled.drop_copy();
        let Some(key) = self.journaled.key.filter(|_| !is_injected(Bug::CutKeepsKey)) else { return Ok(()) };
        if !is_injected(Bug::EndKeyUnflushed) {
            self.journaled.segments().flush(&self.dir)?;
        }
        self.journaled.segments.clear();
        self.flushes.note_dir_changed();
        let next =
            key.end(key.next(), &*self.disk, &self.dir).map_err(StorageError::io("rename", &key.path(&self.dir)))?;
        self.journaled.key = Some(next);
        Ok(())
    }
}
