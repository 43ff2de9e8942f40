//! [`JournaledSegment`]: a segment of which the journal has bytes, and how far the segment itself is flushed.
//!
//! ```text
//! 0                 flushed_to               written_to
//! | in the segment  | in the journal, or on the way  |
//! ```

use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, Weak};

use super::entry::SegmentId;
use super::lock;
use crate::disk::DiskFile;
use crate::error::StorageError;
use crate::testing::injected_bugs::{Bug, is_injected};

/// Shared by a log and the journal. Both flush the segment only through this type: the operating system reports a write
/// error once, so their flushes take turns, and a failure stays.
#[derive(Debug)]
pub(crate) struct JournaledSegment {
    id: SegmentId,
    open_segments: Weak<()>,
    /// Locked during a flush.
    turn: Mutex<()>,
    /// Never locked while waiting for the disk.
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The handle that wrote the unflushed bytes. It is dropped once they are flushed, so that a deleted segment frees
    /// its space.
    held: Option<Held>,
    written_to: u64,
    flushed_to: u64,
    /// Kind and text of the first failed flush. From then on, only a replay makes the bytes durable.
    failure: Option<(io::ErrorKind, String)>,
    /// Error of the latest replay, until it is reported.
    replay_failure: Option<io::Error>,
}

#[derive(Debug)]
struct Held {
    file: Arc<dyn DiskFile>,
    _counted: Option<Arc<()>>,
}

impl JournaledSegment {
    /// `open_segments` gets one more reference for as long as the segment's file is held.
    pub(super) fn new(id: SegmentId, flushed_to: u64, open_segments: &Arc<()>) -> Self {
        let state = Mutex::new(State { written_to: flushed_to, flushed_to, ..State::default() });
        Self { id, open_segments: Arc::downgrade(open_segments), turn: Mutex::default(), state }
    }

    pub(crate) fn id(&self) -> SegmentId {
        self.id
    }

    /// Notes that the bytes up to `end` were written with `file`, and may get an entry.
    pub(crate) fn written(&self, file: &Arc<dyn DiskFile>, end: u64) {
        let mut state = lock(&self.state);
        state.written_to = end;
        if state.held.is_none() && state.failure.is_none() {
            state.held = Some(Held { file: Arc::clone(file), _counted: self.open_segments.upgrade() });
        }
    }

    /// Returns whether the segment has bytes that wait for its flush.
    pub(crate) fn is_held(&self) -> bool {
        lock(&self.state).held.is_some()
    }

    pub(crate) fn has_failed(&self) -> bool {
        lock(&self.state).failure.is_some()
    }

    /// Returns whether the byte at `position` may be durable only in the journal.
    pub(crate) fn is_unflushed_at(&self, position: u64) -> bool {
        let state = lock(&self.state);
        (state.flushed_to..state.written_to).contains(&position)
    }

    /// Returns whether the entries that end at or before `end` are no longer needed.
    pub(super) fn is_flushed_to(&self, end: u64) -> bool {
        lock(&self.state).flushed_to >= end
    }

    /// Flushes the segment if it has bytes that may be durable only in the journal.
    pub(crate) fn flush(&self) -> io::Result<()> {
        self.flush_in_turn(None)
    }

    /// Flushes the segment through `file`, the handle that writes it.
    pub(crate) fn flush_file(&self, file: &Arc<dyn DiskFile>) -> io::Result<()> {
        self.flush_in_turn(Some(file))
    }

    fn flush_in_turn(&self, file: Option<&Arc<dyn DiskFile>>) -> io::Result<()> {
        let _turn = lock(&self.turn);
        let state = lock(&self.state);
        if let Some((kind, text)) = &state.failure {
            return Err(io::Error::new(*kind, text.clone()));
        }
        let Some(file) = file.or(state.held.as_ref().map(|held| &held.file)).cloned() else { return Ok(()) };
        let covers = state.written_to;
        drop(state);
        match file.sync_data() {
            Ok(()) => self.flushed(covers),
            Err(error) if is_injected(Bug::ForgetFailedSegment) => return Err(error),
            Err(error) => {
                self.fail(&error);
                return Err(error);
            }
        }
        Ok(())
    }

    /// Notes that the bytes up to `end` are durable in the segment.
    pub(super) fn flushed(&self, end: u64) {
        let mut state = lock(&self.state);
        state.flushed_to = state.flushed_to.max(end);
        state.replay_failure = None;
        let is_all = state.flushed_to >= state.written_to;
        let held = state.held.take_if(|_| is_all);
        // Closing a deleted file frees its blocks, which may take long.
        drop(state);
        drop(held);
    }

    pub(super) fn fail(&self, error: &io::Error) {
        let mut state = lock(&self.state);
        state.failure.get_or_insert_with(|| (error.kind(), error.to_string()));
        state.held = None;
    }

    pub(super) fn set_replay_failure(&self, error: io::Error) {
        lock(&self.state).replay_failure = Some(error);
    }

    pub(super) fn take_replay_failure(&self) -> Option<io::Error> {
        lock(&self.state).replay_failure.take()
    }

    /// Notes that the segment is gone for good.
    pub(super) fn give_up(&self) {
        self.flushed(u64::MAX);
    }
}

/// The segments of a log that may have bytes which are durable only in the journal.
#[derive(Debug)]
pub(crate) struct JournaledSegments(pub(crate) Vec<Arc<JournaledSegment>>);

impl JournaledSegments {
    /// Flushes the segments that have such bytes. Fails if any flush of one of them has failed.
    pub(crate) fn flush(&self, dir: &Path) -> Result<(), StorageError> {
        self.0.iter().try_for_each(|it| it.flush().map_err(StorageError::io_at("flush", || it.id().name.log_path(dir))))
    }
}
