//! Opens many stored replicas with one flush of the file system, in place of three flushes for each.
//!
//! Each replica has its own job, so that the logs are read in parallel. An opened log then waits for the next shared
//! flush. That begins when a group is full, or when no job waits to begin. So a log never waits for a slow one.
//!
//! Each further flush also waits for the writes of the replicas that already run. So groups are large, and the last few
//! replicas flush by themselves while the others finish reading.

use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use flowstone_storage::recovery::UnflushedLog;
use flowstone_storage::{DataDir, Disk, FileSystem};

use super::Opening;
use crate::port::Message;
use crate::state_machine::Machine;
use crate::workers::{JobKind, Workers};

/// Number of logs from which a flush begins although more jobs wait.
const GROUP_FULL: usize = 4096;

/// The replicas of one shard that have a hard state and are being opened.
pub(crate) struct StoredReplicas<M: Machine> {
    disk: Arc<dyn Disk>,
    topics_dir: PathBuf,
    group_min: usize,
    /// Weak, so that a job does not keep its own thread pool alive.
    workers: Weak<dyn Workers>,
    /// Never locked while waiting for the disk.
    progress: Mutex<Progress<M>>,
}

struct Progress<M: Machine> {
    /// Number of jobs that have not begun.
    queued: usize,
    /// Number of jobs that are opening a log for a shared flush.
    reading: usize,
    opened: Vec<(Opening<M>, UnflushedLog)>,
    is_flushing: bool,
    /// Kept until no log depends on it, because it reports only the write errors since it was opened.
    file_system: Option<Arc<dyn FileSystem>>,
    /// Whether a flush of `file_system` has failed. The error may belong to any log, also to one of a later group.
    has_failed: bool,
}

impl<M: Machine> StoredReplicas<M> {
    pub(super) fn new(data_dir: &DataDir, group_min: usize, workers: &Arc<dyn Workers>) -> Arc<Self> {
        let (opened, file_system) = (Vec::new(), None);
        let progress = Progress { queued: 0, reading: 0, opened, is_flushing: false, file_system, has_failed: false };
        Arc::new(Self {
            disk: Arc::clone(data_dir.disk()),
            topics_dir: data_dir.topics_dir(),
            group_min,
            workers: Arc::downgrade(workers),
            progress: Mutex::new(progress),
        })
    }

    /// Submits the job that opens a replica.
    pub(super) fn submit(self: &Arc<Self>, opening: Opening<M>, workers: &dyn Workers) {
        self.lock().queued += 1;
        let this = Arc::clone(self);
        workers.submit(JobKind::Work, Box::new(move || this.open(opening)));
    }

    /// Opens a replica, and runs the flushes that are due. Waits for the disk.
    fn open(&self, opening: Opening<M>) {
        let file_system = self.join();
        self.flush_while_due();
        let Some(file_system) = file_system else { return opening.run() };
        let opened = match file_system.contains(&opening.job.spec.dir) {
            Ok(true) => open_unflushed(opening),
            Ok(false) | Err(_) => {
                opening.run();
                None
            }
        };
        let mut progress = self.lock();
        progress.reading -= 1;
        progress.opened.extend(opened);
        drop(progress);
        self.flush_while_due();
    }

    /// Notes that a job has begun. Returns the file system whose flush its log shares; `None` if it flushes by itself.
    fn join(&self) -> Option<Arc<dyn FileSystem>> {
        let is_first_of_many = {
            let progress = self.lock();
            progress.file_system.is_none() && progress.queued >= self.group_min.saturating_mul(2)
        };
        let opened = is_first_of_many.then(|| self.disk.file_system(&self.topics_dir)).flatten();
        let mut progress = self.lock();
        progress.queued -= 1;
        progress.file_system = progress.file_system.take().or(opened.map(Arc::from));
        let shared = progress.file_system.clone().filter(|_| !progress.has_failed && progress.queued >= self.group_min);
        progress.reading += usize::from(shared.is_some());
        shared
    }

    fn flush_while_due(&self) {
        let mut progress = self.lock();
        while !progress.is_flushing && (progress.queued == 0 || progress.opened.len() >= GROUP_FULL) {
            let Some(file_system) = progress.file_system.clone().filter(|_| !progress.opened.is_empty()) else {
                if progress.reading == 0 {
                    (progress.file_system, progress.has_failed) = (None, false);
                }
                return;
            };
            let (group, has_failed) = (std::mem::take(&mut progress.opened), progress.has_failed);
            progress.is_flushing = true;
            drop(progress);
            let report = |error: &std::io::Error| {
                tracing::warn!(%error, "cannot flush the replicas together: opening them one by one");
            };
            let is_flushed = !has_failed && file_system.sync().inspect_err(report).is_ok();
            self.finish(group, is_flushed);
            progress = self.lock();
            (progress.is_flushing, progress.has_failed) = (false, !is_flushed);
        }
    }

    /// Submits the rest of the work for each replica of `group`. Without a flush, its log is opened again.
    fn finish(&self, group: Vec<(Opening<M>, UnflushedLog)>, is_flushed: bool) {
        let Some(workers) = self.workers.upgrade() else { return };
        for (opening, log) in group {
            if !is_flushed {
                drop(log);
                opening.submit(&*workers);
                continue;
            }
            let finish = move || {
                let Opening { port, slot, job, machine } = opening;
                drop(port.inbox.report(Message::Opened { slot, outcome: job.finish(log.flushed(), machine) }));
            };
            workers.submit(JobKind::Work, Box::new(finish));
        }
    }

    fn lock(&self) -> MutexGuard<'_, Progress<M>> {
        self.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Opens the replica's log without flushing it. Returns `None` if the opening has ended, and its outcome is reported.
fn open_unflushed<M: Machine>(opening: Opening<M>) -> Option<(Opening<M>, UnflushedLog)> {
    let Opening { port, slot, job, machine } = opening;
    match job.run_unflushed(machine) {
        ControlFlow::Continue((job, machine, log)) => Some((Opening { port, slot, job, machine }, log)),
        ControlFlow::Break(outcome) => {
            drop(port.inbox.report(Message::Opened { slot, outcome }));
            None
        }
    }
}
