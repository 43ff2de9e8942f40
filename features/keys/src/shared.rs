//! [`Shared`]: what the task and the calls of one index have in common.

use std::sync::Arc;

use flowstone_protocol::{Error, ErrorCode, Offset, RaftIndex};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::budget::Share;
use crate::cache;
use crate::entry::KeyHash;
use crate::folder::{Folder, run_name};
use crate::parts::Parts;
use crate::run::{Failed, Fault};
use crate::state::State;

#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) parts: Parts,
    /// Locked to search or extend the tables and to exchange runs, never during I/O. Changes that others may wait for
    /// go through [`Self::change`].
    pub(crate) state: Mutex<State>,
    /// Locked by one job at a time until it ends, even if its future is dropped.
    folder: Arc<tokio::sync::Mutex<Folder>>,
    /// A generation of the state, and the index up to which that has no entries of erased keys. Locked only for a copy.
    pub(crate) purged: Mutex<(u64, RaftIndex)>,
    pub(crate) share: Share,
    pub(crate) cache: Arc<cache::Own>,
    /// Wakes all who wait for a change of the state.
    pub(crate) changed: Notify,
    /// Wakes the reader of the log when entries were discarded, or the topic has changed.
    pub(crate) log_work: Notify,
    /// Tells the reader of the log that a call has come since its last read.
    pub(crate) asked: Notify,
    /// Wakes the writer of runs.
    pub(crate) has_work: Arc<Notify>,
    pub(crate) stopping: Notify,
}

impl Shared {
    pub(crate) fn new(parts: Parts) -> Self {
        let folder =
            Folder::new(Arc::clone(&parts.disk), Arc::clone(&parts.replica_dir), parts.settings.headroom_bytes);
        let has_work = Arc::new(Notify::new());
        Self {
            state: Mutex::new(State::new(parts.topic)),
            folder: Arc::new(tokio::sync::Mutex::new(folder)),
            purged: Mutex::default(),
            share: Share::new(&parts.budget, Arc::clone(&has_work)),
            cache: cache::Own::new(&parts.budget.cache),
            changed: Notify::new(),
            log_work: Notify::new(),
            asked: Notify::new(),
            has_work,
            stopping: Notify::new(),
            parts,
        }
    }

    /// Changes the state, accounts for its memory, and wakes those who wait.
    pub(crate) fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state.lock();
        let generation = state.generation;
        let result = change(&mut state);
        self.share.report(state.usage());
        let has_discarded = state.generation != generation;
        drop(state);
        self.changed.notify_waiters();
        if has_discarded {
            self.cache.forget();
            self.log_work.notify_one();
            self.has_work.notify_one();
        }
        result
    }

    /// Runs `job` on a thread that may block, after all earlier jobs.
    pub(crate) async fn with_folder<T: Send + 'static>(
        self: &Arc<Self>,
        job: impl FnOnce(&Self, &mut Folder) -> T + Send + 'static,
    ) -> T {
        let (shared, mut folder) = (Arc::clone(self), Arc::clone(&self.folder).lock_owned().await);
        self.parts.budget.writing.run(&*self.parts.env, move || job(&shared, &mut folder)).await
    }

    /// Discards all but the oldest `kept` runs, so that the rest is read from the log again.
    pub(crate) fn rebuild(&self, state: &mut State, kept: usize, why: &str) {
        state.reset(state.runs[..kept].into(), Offset::ZERO);
        state.rebuilds += 1;
        let (dir, from) = (self.parts.replica_dir.display(), state.table.span.to);
        tracing::warn!(%dir, "the key index is rebuilt from offset {from}, because {why}");
    }

    /// Rebuilds the index from a damaged run on, and returns the fault in words. Does nothing if the run is no longer
    /// in use: it may have failed because a merge has removed its file.
    pub(crate) fn handle(&self, failed: Failed) -> String {
        let why = explain(&failed);
        if matches!(failed.fault, Fault::Damaged(_)) {
            self.change(|state| state.position_of(&failed.run).map(|position| self.rebuild(state, position, &why)));
        }
        why
    }

    /// Returns the offset below which the key's records are erased. Call it after a search: entries are removed only
    /// after this offset has risen.
    pub(crate) fn erased_to(&self, hash: KeyHash) -> Offset {
        self.parts.replica.erasures().end_of(hash)
    }

    pub(crate) fn error(&self, code: ErrorCode, message: impl Into<String>) -> Error {
        Error::new(code, message).with_partition(self.parts.partition)
    }
}

pub(crate) fn explain(Failed { run, fault }: &Failed) -> String {
    format!("the run {} cannot be read: {fault}", run_name(&run.span))
}
