//! Creates the replicas of a large topic in groups that share their flushes.
//!
//! Each new replica is queued and submits one job. A job takes all that are queued by the time it runs, so later jobs
//! find nothing to do, and no replica waits for a group to fill.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use flowstone_storage::{DataDir, Disk, FileSystem, Log};

use crate::opening::{OpenJob, Opened};
use crate::port::SlotKey;
use crate::state_machine::Machine;

/// Fewer replicas are created one by one, because flushing a whole file system also waits for unrelated writes.
const GROUP_MIN: usize = 16;
/// Larger groups would leave other threads without work.
const GROUP_MAX: usize = 256;

/// The replicas of one shard that wait to be created.
pub(crate) struct NewReplicas<M> {
    disk: Arc<dyn Disk>,
    /// Path of the data directory.
    root: PathBuf,
    /// Locked only to push and take.
    waiting: Mutex<VecDeque<(SlotKey, OpenJob, M)>>,
}

impl<M: Machine> NewReplicas<M> {
    pub(crate) fn new(data_dir: &DataDir) -> Arc<Self> {
        Arc::new(Self {
            disk: Arc::clone(data_dir.disk()),
            root: data_dir.path().to_owned(),
            waiting: Mutex::default(),
        })
    }

    /// Queues a replica. The caller must then have [`Self::open_next`] run once.
    pub(crate) fn push(&self, slot: SlotKey, job: OpenJob, machine: M) {
        self.lock().push_back((slot, job, machine));
    }

    /// Creates and opens the next replica or group of replicas, and reports each outcome. Waits for the disk.
    pub(crate) fn open_next(&self, report: impl Fn(SlotKey, Opened<M>)) {
        let are_many = self.lock().len() >= GROUP_MIN;
        let file_system = are_many.then(|| self.disk.file_system(&self.root)).flatten();
        let mut group = self.take(if file_system.is_some() { GROUP_MAX } else { 1 });
        if let Some(file_system) = file_system {
            create_together(&self.disk, &*file_system, group.iter_mut().map(|(_, job, _)| job));
        }
        for (slot, job, machine) in group {
            report(slot, job.run(machine));
        }
    }

    fn take(&self, count_max: usize) -> Vec<(SlotKey, OpenJob, M)> {
        let mut waiting = self.lock();
        let count = waiting.len().min(count_max);
        let taken = waiting.drain(..count).collect();
        if waiting.is_empty() {
            waiting.shrink_to_fit();
        }
        taken
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<(SlotKey, OpenJob, M)>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Creates the logs of those replicas that have no files. If that fails, each job later tries by itself, and reports its
/// own error.
fn create_together<'a>(
    disk: &Arc<dyn Disk>,
    file_system: &dyn FileSystem,
    jobs: impl Iterator<Item = &'a mut OpenJob>,
) {
    let jobs: Vec<_> = jobs.filter(|job| job.has_no_files()).collect();
    let Some(logs) = jobs.iter().map(|job| job.first_log()).collect::<Option<Vec<_>>>() else { return };
    match Log::create_many(disk, file_system, &logs) {
        Ok(()) => jobs.into_iter().for_each(|job| job.is_created = true),
        Err(error) => tracing::warn!(%error, "cannot create replicas together: creating them one by one"),
    }
}
