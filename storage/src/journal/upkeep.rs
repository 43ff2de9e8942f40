//! Keeps room in the journal: creates its files, and flushes the segments that need old ones.

use std::io;
use std::sync::Arc;

use super::files::FILES_MAX;
use super::segment::JournaledSegment;
use super::{Journal, State, lock};
use crate::disk::{DiskFile, OpenMode};
use crate::log::zeros::write_with_zeros;
use crate::testing::injected_bugs::{Bug, is_injected};

/// Number of zeros in each flush of a new file. Small writes would wait behind the flush of a whole one.
const FILL_BYTES: u64 = 2 << 20;

enum Chore {
    Remove(Vec<u64>),
    Create(u64),
    Flush(Arc<JournaledSegment>),
}

impl State {
    fn is_file_due(&self) -> bool {
        self.files.wants_file() && self.admission.may_create_file()
    }

    fn take_chore(&mut self) -> Option<Chore> {
        let is_early = self.admission.is_early_flush_due();
        // This frees files, so it comes before the question whether one is lacking.
        self.files.due(is_early);
        if self.files.has_spoiled() {
            return Some(Chore::Remove(self.files.take_spoiled()));
        }
        if self.is_file_due() {
            return Some(Chore::Create(self.files.take_number()));
        }
        if is_early {
            self.admission.note_early_flush();
        }
        let is_in_use = self.files.file_bytes() > 0;
        let need = self.files.due(is_early).filter(|_| is_in_use)?;
        need.is_tried = true;
        Some(Chore::Flush(Arc::clone(&need.segment)))
    }
}

impl Journal {
    /// Returns whether the caller must run [`Self::keep_up`]. Ask after flushes of logs. Does not wait for the disk.
    pub fn begin_upkeep(&self) -> bool {
        let mut state = self.state();
        if state.is_upkeep_running {
            return false;
        }
        let is_early = state.admission.is_early_flush_due();
        state.is_upkeep_running =
            state.files.due(is_early).is_some() || state.files.has_spoiled() || state.is_file_due();
        state.is_upkeep_running
    }

    /// Does the work that is due, one piece at a time, so that it never has more than one request at the disk.
    pub fn keep_up(&self) {
        loop {
            let upkeep = lock(&self.upkeep);
            let mut state = self.state();
            let chore = state.take_chore();
            state.is_upkeep_running = chore.is_some();
            drop(state);
            match chore {
                None => return,
                Some(Chore::Remove(numbers)) => numbers.into_iter().for_each(|number| self.remove_file(number)),
                Some(Chore::Create(number)) => self.add_file(number),
                Some(Chore::Flush(segment)) => {
                    drop(upkeep);
                    self.flush_segment(&segment);
                }
            }
        }
    }

    pub(super) fn flush_segment(&self, segment: &JournaledSegment) {
        let Err(error) = segment.flush() else { return };
        tracing::error!(tp = %segment.id().tp, %error, "cannot flush a segment: writing it again from the journal");
        let _upkeep = lock(&self.upkeep);
        // The system may have dropped the pages, and readers would find a hole. If this fails too, the entries stay.
        if let Err(error) = self.replay_failed() {
            tracing::error!(%error, "cannot read the journal");
        }
        self.state().files.drop_flushed();
    }

    fn add_file(&self, number: u64) {
        let (created, path) = match self.take_place() {
            Ok(()) => (self.create_file(number), self.file_path(number)),
            Err(error) => (Err(error), self.wanted_dir()),
        };
        // A disk of its own can stay full or broken while the logs go on, so only the first failure is logged.
        let is_news = self.note_creation(!matches!(created, Ok(Some(_))));
        match created {
            Ok(Some(file)) => return self.state().files.add_new(number, file),
            Ok(None) if is_news && !self.is_inside() => {
                tracing::warn!(path = %path.display(), "too little disk space for a journal file; trying again later");
            }
            Ok(None) => {}
            Err(error) => {
                if is_news {
                    tracing::warn!(path = %path.display(), %error, "cannot create a journal file; trying again later");
                }
                self.state().metrics.failures += 1;
                // An empty or partial file does no harm, and the next start removes it.
                drop(self.disk.remove_file(&self.file_path(number)));
            }
        }
        self.state().admission.note_no_file();
    }

    /// Creates a durable file of zeros, because overwriting is flushed faster than appending. Returns `None` if the
    /// disk has little space: the journal must not be what fills it.
    fn create_file(&self, number: u64) -> io::Result<Option<Arc<dyn DiskFile>>> {
        let (bytes, kept_free) = {
            let state = self.state();
            (state.files.file_bytes(), state.admission.headroom_bytes())
        };
        if self.disk.available_bytes(&self.file_system_dir())? < kept_free.saturating_add(bytes * FILES_MAX as u64) {
            return Ok(None);
        }
        self.publish_place()?;
        let file = self.disk.open(&self.file_path(number), OpenMode::CreateNew)?;
        for from in (0..bytes).step_by(FILL_BYTES as usize) {
            write_with_zeros(&*file, Vec::new(), from, from..bytes.min(from + FILL_BYTES))?;
            file.sync_data()?;
        }
        if !is_injected(Bug::JournalWithoutName) {
            self.disk.sync_dir(&self.dir())?;
            if self.is_inside() {
                self.disk.sync_dir(&self.root)?;
            }
        }
        Ok(Some(file))
    }
}
