//! [`SharedFile`]: a hard-state file that several shards may write.
//!
//! The number of files is fixed when a data directory is created, and the number of shards is not. So any shard may
//! append, and any may begin the next flush, which then serves all of them. Flushes are counted, so that a shard can
//! tell whether another one's flush has covered its states.

use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use flowstone_protocol::ReplicaId;
use flowstone_storage::hard_state::{HardStateFlushDone, HardStateFlushJob};
use flowstone_storage::{DataDir, Disk, HardState, HardStateFile, OpenError, StorageError};

use crate::shard::config::StartError;

/// Makes a shard run a round. Must not block.
pub(crate) type Wake = Arc<dyn Fn() + Send + Sync>;

/// A hard-state file and its flushes. It keeps each replica's latest hard state in memory, also after a failure.
pub(crate) struct SharedFile {
    number: u32,
    /// Locked during appends, which go to the page cache. Locked during a flush only to reopen a failed file, and at
    /// shutdown.
    state: Mutex<Locked>,
}

pub(super) struct Locked {
    pub(super) file: HardStateFile,
    /// Number of the latest flush that has begun.
    begun: u64,
    /// Number of the latest flush that has succeeded.
    succeeded: u64,
    is_flushing: bool,
    /// The shards that wait for the end of the running flush, each once.
    waiting: Vec<Wake>,
}

impl SharedFile {
    /// Opens the hard-state file `number` at broker startup. If the file is damaged, replaces it with an empty one. The
    /// replicas that used the damaged file may have lost a Raft vote, so new replicas must replace them.
    pub(crate) fn start(data_dir: &DataDir, number: u32) -> Result<Arc<Self>, StartError> {
        let open = || HardStateFile::open(Arc::clone(data_dir.disk()), &data_dir.hard_state_dir(), number);
        let rot = match open()? {
            (file, _, None) => return Ok(Self::new(file, number)),
            (_, _, Some(rot)) => rot,
        };
        let lost = data_dir.renew_hard_states(number)?;
        tracing::error!(
            stripe = number,
            position = rot.position,
            detail = rot.detail,
            ?lost,
            "a hard-state file is unreadable and is replaced by an empty one: these replicas have lost their votes and must be replaced"
        );
        Ok(Self::new(open()?.0, number))
    }

    pub(super) fn new(file: HardStateFile, number: u32) -> Arc<Self> {
        let state = Locked { file, begun: 0, succeeded: 0, is_flushing: false, waiting: Vec::new() };
        Arc::new(Self { number, state: Mutex::new(state) })
    }

    pub(crate) fn number(&self) -> u32 {
        self.number
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Locked> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Handles the result of the job of [`Locked::begin_flush`], and wakes the shards that wait for it.
    pub(super) fn end_flush(&self, done: HardStateFlushDone) -> Result<(), StorageError> {
        let mut state = self.lock();
        state.is_flushing = false;
        let flushed = state.file.flush_done(done).inspect(|()| state.succeeded = state.begun);
        let waiting = std::mem::take(&mut state.waiting);
        drop(state);
        waiting.iter().for_each(|wake| wake());
        flushed
    }

    /// Makes `unwritten` and the latest states of all shards durable after an I/O error. Blocks on the disk.
    pub(super) fn reopen(
        &self,
        disk: &Arc<dyn Disk>,
        dir: &Path,
        unwritten: &[(ReplicaId, HardState)],
    ) -> Result<(), String> {
        let mut state = self.lock();
        if state.is_flushing {
            return Err("a flush of the hard states is still in flight".to_owned());
        }
        if state.file.open_file().is_some() {
            // Another shard has reopened it.
            return state.file.append(unwritten).and_then(|()| state.flush_here()).map_err(|error| error.to_string());
        }
        let open = || HardStateFile::open(Arc::clone(disk), dir, self.number).map_err(|it: OpenError| it.to_string());
        let (mut reopened, _, rot) = open()?;
        if rot.is_some() {
            // The latest states are all in memory.
            let states = state.file.states().collect();
            HardStateFile::replace(disk, dir, self.number, &states).map_err(|error| error.to_string())?;
            reopened = open()?.0;
        }
        let stored: Vec<_> = reopened.states().map(|(replica, _)| replica).collect();
        for replica in stored.into_iter().filter(|&replica| state.file.state(replica).is_none()) {
            reopened.forget(replica);
        }
        // The file may contain older states than the memory. Sorted, so that the same states give the same bytes.
        let mut known: Vec<_> = state.file.states().collect();
        known.sort_unstable_by_key(|(replica, _)| *replica);
        known.extend(unwritten);
        reopened.append(&known).and_then(|()| reopened.flush()).map_err(|error| error.to_string())?;
        state.file = reopened;
        state.note_all_durable();
        Ok(())
    }
}

impl Locked {
    pub(super) fn is_flushing(&self) -> bool {
        self.is_flushing
    }

    /// Returns the number of the flush that will cover what is appended by now.
    pub(super) fn next_flush(&self) -> u64 {
        self.begun + 1
    }

    /// Returns whether what the flush `number` covers is durable.
    pub(super) fn is_durable(&self, number: u64) -> bool {
        number <= self.succeeded
    }

    pub(super) fn wake_after_flush(&mut self, wake: &Wake) {
        if !self.waiting.iter().any(|other| Arc::ptr_eq(other, wake)) {
            self.waiting.push(Arc::clone(wake));
        }
    }

    /// Returns the job that flushes the file; `None` if all is durable already. No flush may be running.
    pub(super) fn begin_flush(&mut self) -> Result<Option<HardStateFlushJob>, StorageError> {
        let Some(job) = self.file.flush_job() else {
            // There is nothing to flush, or the flush could not be prepared. This returns the error in that case.
            return self.flush_here().map(|()| None);
        };
        self.begun += 1;
        self.is_flushing = true;
        Ok(Some(job))
    }

    /// Flushes the file on the calling thread. No flush may be running.
    pub(super) fn flush_here(&mut self) -> Result<(), StorageError> {
        assert!(!self.is_flushing, "a hard-state file has one flush at a time");
        self.file.flush().inspect(|()| self.note_all_durable())
    }

    fn note_all_durable(&mut self) {
        self.begun += 1;
        self.succeeded = self.begun;
    }
}
