//! Creates the replicas of a large topic in groups that share their flushes.
//!
//! Each new replica is queued and submits one job. If many are queued by the time a job runs, it takes a whole group,
//! and later jobs find nothing to do. So no replica waits for a group to fill. `stored.rs` shares the flushes of
//! replicas that are new only to this process.

mod stored;

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use flowstone_storage::{DataDir, Disk, FileSystem, Log};

use self::stored::StoredReplicas;
use crate::opening::OpenJob;
use crate::port::{Message, Port, SlotKey};
use crate::state_machine::Machine;
use crate::workers::{JobKind, Workers};

/// Maximum number of replicas in a group. Larger groups would leave other threads without work.
const GROUP_MAX: usize = 256;

/// The work of opening one replica, and where to report its outcome.
pub(crate) struct Opening<M: Machine> {
    pub(crate) port: Arc<Port<M>>,
    pub(crate) slot: SlotKey,
    pub(crate) job: OpenJob,
    pub(crate) machine: M,
}

impl<M: Machine> Opening<M> {
    fn submit(self, workers: &dyn Workers) {
        workers.submit(JobKind::Work, Box::new(|| self.run()));
    }

    fn run(self) {
        let outcome = self.job.run(self.machine);
        drop(self.port.inbox.report(Message::Opened { slot: self.slot, outcome }));
    }
}

/// The replicas of one shard that wait to be created or opened.
pub(crate) struct NewReplicas<M: Machine> {
    disk: Arc<dyn Disk>,
    topics_dir: PathBuf,
    group_min: usize,
    /// Weak, so that a job that has nothing to do does not keep its own thread pool alive.
    workers: Weak<dyn Workers>,
    /// Locked only to push and take.
    waiting: Mutex<VecDeque<Opening<M>>>,
    stored: Arc<StoredReplicas<M>>,
}

impl<M: Machine> NewReplicas<M> {
    pub(crate) fn new(data_dir: &DataDir, group_min: usize, workers: &Arc<dyn Workers>) -> Arc<Self> {
        Arc::new(Self {
            disk: Arc::clone(data_dir.disk()),
            topics_dir: data_dir.topics_dir(),
            group_min,
            workers: Arc::downgrade(workers),
            waiting: Mutex::default(),
            stored: StoredReplicas::new(data_dir, group_min, workers),
        })
    }

    /// Submits the job that opens a replica. A new one is queued, and the job creates it or its group.
    pub(crate) fn submit(self: &Arc<Self>, opening: Opening<M>, workers: &dyn Workers) {
        if opening.job.hard_state.is_some() {
            return self.stored.submit(opening, workers);
        }
        if opening.job.first_log().is_none() {
            return opening.submit(workers);
        }
        self.lock().push_back(opening);
        let this = Arc::clone(self);
        workers.submit(JobKind::Work, Box::new(move || this.create_next()));
    }

    /// Creates the next replica or group of replicas. Waits for the disk.
    fn create_next(&self) {
        let are_many = self.lock().len() >= self.group_min;
        let Some(file_system) = are_many.then(|| self.disk.file_system(&self.topics_dir)).flatten() else {
            return self.take(1).into_iter().for_each(Opening::run);
        };
        let mut group = self.take(GROUP_MAX);
        self.create_together(&*file_system, &mut group);
        // Opening may still flush, for example in a relaxed topic, so it uses all threads.
        if let Some(workers) = self.workers.upgrade() {
            group.into_iter().for_each(|opening| opening.submit(&*workers));
        }
    }

    /// Creates the logs of those replicas that have no files, unless they are too few for a group. Any other log is
    /// created when its replica is opened, which also reports the errors.
    fn create_together(&self, file_system: &dyn FileSystem, group: &mut [Opening<M>]) {
        let jobs: Vec<_> = group.iter_mut().map(|opening| &mut opening.job).filter(|job| job.has_no_files()).collect();
        let logs: Option<Vec<_>> = jobs.iter().map(|job| job.first_log()).collect();
        let Some(logs) = logs.filter(|logs| logs.len() >= self.group_min) else { return };
        match Log::create_many(&self.disk, file_system, &logs) {
            Ok(()) => jobs.into_iter().for_each(|job| job.is_created = true),
            Err(error) => tracing::warn!(%error, "cannot create replicas together: creating them one by one"),
        }
    }

    fn take(&self, count_max: usize) -> Vec<Opening<M>> {
        let mut waiting = self.lock();
        let count = waiting.len().min(count_max);
        let taken = waiting.drain(..count).collect();
        if waiting.is_empty() {
            waiting.shrink_to_fit();
        }
        taken
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<Opening<M>>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
