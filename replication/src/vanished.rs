//! The background jobs that look for vanished files, and save those of a replica before it is reopened or closed.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use flowstone_storage::data_dir::{Occasion, RUNNING_NAME};
use flowstone_storage::injected_bugs::{Bug, is_injected};
use flowstone_storage::vanished::advice::KEEP_RUNNING;
use flowstone_storage::vanished::{HeldFiles, Listing, Look, Saved};
use flowstone_storage::{DataDir, DiskFile, Log};

use crate::opening::{Lost, OpenJob, Opened, mark_running};
use crate::request::ReplicaSpec;
use crate::state_machine::Machine;

/// One look at the data directory, a shard's hard-state files, and some of its replicas.
#[derive(Debug)]
pub(crate) struct LookJob {
    pub(crate) data_dir: Arc<DataDir>,
    pub(crate) boot_id: String,
    pub(crate) hard_states: Vec<Arc<dyn DiskFile>>,
    /// The looks, each with its replica's position in the shard's table.
    pub(crate) replicas: Vec<(u32, Look)>,
    pub(crate) now: Instant,
}

/// Result of a [`LookJob`] in a data directory that is in place.
#[derive(Debug)]
pub(crate) struct Looked {
    pub(crate) has_nameless_hard_states: bool,
    /// The folders that may have changed.
    pub(crate) listings: Vec<(u32, Listing)>,
}

impl LookJob {
    /// Fails with advice if the data directory is away.
    pub(crate) fn run(self) -> Result<Looked, String> {
        let disk = self.data_dir.disk();
        let is_restored = self.data_dir.restore(Occasion::Running, self.now)?;
        if is_restored || matches!(disk.exists(&self.data_dir.path().join(RUNNING_NAME)), Ok(false)) {
            // Another shard may be creating the file. Otherwise the next look tries again.
            drop(mark_running(disk, &self.data_dir, &self.boot_id));
        }
        Ok(Looked {
            has_nameless_hard_states: self.hard_states.iter().any(|file| file.has_lost_name()),
            listings: self.replicas.iter().filter_map(|(index, look)| Some((*index, look.run(&**disk)?))).collect(),
        })
    }
}

/// The open files of a replica that has stopped. They may be all that is left of its records.
#[derive(Debug)]
pub(crate) struct Rescue {
    data_dir: Arc<DataDir>,
    /// Locked only by the replica's one job.
    files: Mutex<HeldFiles>,
    /// Whether files are known to be missing, and are not saved yet.
    is_pending: AtomicBool,
}

impl Rescue {
    pub(crate) fn of(log: &Log, spec: &ReplicaSpec, data_dir: &Arc<DataDir>) -> Arc<Self> {
        let mut files = log.held_files();
        files.may_begin_later = spec.may_begin_later();
        let files = Mutex::new(files);
        Arc::new(Self { data_dir: Arc::clone(data_dir), files, is_pending: AtomicBool::new(false) })
    }

    pub(crate) fn is_pending(&self) -> bool {
        self.is_pending.load(Ordering::Relaxed)
    }

    pub(crate) fn set_pending(&self) {
        self.is_pending.store(true, Ordering::Relaxed);
    }

    /// Saves the missing files, and then opens the replica.
    pub(crate) fn reopen<M: Machine>(&self, job: OpenJob, machine: M, now: Instant) -> Opened<M> {
        let saved = match self.save(now) {
            Ok(saved) => saved,
            Err(message) => return Opened::Failed { machine, message },
        };
        let mut opened = job.run(machine);
        match (&mut opened, saved.lost.first()) {
            (Opened::Replica(replica), _) => self.files().pass_on(&replica.log()),
            (Opened::Quarantined { message } | Opened::Lost(Lost { message, .. }), Some(first)) => {
                *message = format!(
                    "{} segment(s) from {} on were deleted or moved while they were not open, and all else is saved; if \
                     the partition has no leader, and you or another broker still have them, copy them back and restart \
                     this broker; if nobody has them, `flowstone partition recover --all` goes on without them",
                    saved.lost.len(),
                    first.display()
                );
            }
            // The other program may have gone on deleting during the opening.
            (Opened::Quarantined { .. } | Opened::Lost(_), None) => self.save_before_closing(now),
            (Opened::Failed { .. } | Opened::NeedsSnapshot { .. }, _) => {}
        }
        opened
    }

    /// Makes the last attempt to save the missing files.
    pub(crate) fn save_before_closing(&self, now: Instant) {
        if !is_injected(Bug::CloseNamelessFiles)
            && let Err(reason) = self.save(now)
        {
            let tp = self.files().identity().topic_partition;
            tracing::error!(%tp, reason, "a replica is closed although its folder lacks files");
        }
    }

    /// Saves the missing files, if there are any. Fails with advice.
    fn save(&self, now: Instant) -> Result<Saved, String> {
        let mut files = self.files();
        let is_pending = files.must_be_saved();
        self.is_pending.store(is_pending, Ordering::Relaxed);
        if !is_pending {
            return Ok(Saved::default());
        }
        self.data_dir.restore(Occasion::Running, now)?;
        let tp = files.identity().topic_partition;
        let aside = self.data_dir.damaged_dir(tp, files.identity().replica);
        let saved = files.save(&aside).map_err(|error| {
            format!("the replica's files were deleted or moved, and are not saved yet ({error}): {KEEP_RUNNING}")
        })?;
        self.is_pending.store(false, Ordering::Relaxed);
        self.data_dir.note_vanished(&self.data_dir.replica_dir(tp), now);
        tracing::warn!(%tp, segments = saved.segments, lost = saved.lost.len(), "saved a replica from its open files");
        Ok(saved)
    }

    fn files(&self) -> MutexGuard<'_, HeldFiles> {
        self.files.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
