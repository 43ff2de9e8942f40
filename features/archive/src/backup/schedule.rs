//! [`Backups`]: one broker's work on backups and sweeps, and when the controller starts them.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use flowstone_backoff::delay_after;
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_protocol::{ClusterId, Error, pb};
use futures::future::join3;

use super::adoption;
use super::cluster::{Cluster, Report, Timing};
use super::controller::{Attempt, Controller, Purpose, Status};
use super::manifest::Summary;
use super::save::Saver;
use super::timed_store::TimedStore;
use crate::Uploads;
use crate::env::Env;
use crate::store::Store;
use crate::sweep::Sweeper;

/// Takes part in backups. While its broker is the controller, it also starts them, and sweeps.
pub struct Backups {
    controller: Controller,
    /// Locked for the length of a sweep.
    sweeper: tokio::sync::Mutex<Sweeper>,
}

impl fmt::Debug for Backups {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Backups").field("status", &self.status()).finish_non_exhaustive()
    }
}

impl Backups {
    /// Creates the state of one broker process. It does nothing until [`Self::run`] is polled.
    pub fn new(
        store: Arc<dyn Store>,
        env: Arc<dyn Env>,
        cluster: Arc<dyn Cluster>,
        uploads: Arc<Uploads>,
        timing: Timing,
    ) -> Self {
        let store = Arc::new(TimedStore::new(store, Arc::clone(&env), timing.store));
        Self {
            controller: Controller::new(Saver { store, env, cluster, uploads, timing }),
            sweeper: Default::default(),
        }
    }

    /// Does this broker's work. Every broker must run this. It never returns, and may be dropped at any time.
    pub async fn run(&self) {
        join3(self.controller.here.run(), self.back_up_regularly(), self.sweep_regularly()).await;
    }

    /// Answers a request that the controller has sent with [`Cluster::call`].
    pub async fn answer(&self, request: Bytes) -> Result<Bytes, Error> {
        self.controller.here.answer(request).await
    }

    /// Takes a backup now, after the one that may be running.
    ///
    /// # Errors
    /// `NOT_LEADER` unless this broker is the controller throughout; `STORAGE_FAILED` if the store fails.
    pub async fn create(&self, progress: &Report) -> Result<Summary, Error> {
        // A request that comes too early is no failed backup.
        self.controller.check()?;
        let turn = self.controller.turn().await;
        Ok(self.controller.take(&turn, Purpose::Plain, progress).await?.manifest.summary)
    }

    /// Sweeps now, after the sweep that may be running.
    pub async fn sweep(&self) -> Result<(), Error> {
        let swept = self.sweeper.lock().await.sweep(&self.controller).await;
        let error = swept.as_ref().err().map(|error| error.message.clone());
        let mut status = self.controller.status.lock();
        if let Some(error) = error.as_ref().filter(|_| error != status.sweep_error) {
            tracing::warn!(error, "a sweep of the archive has failed");
        }
        (status.swept_at, status.sweep_error) = (Some(self.controller.env().now()), error);
        swept
    }

    /// Lets this cluster's sweeps delete what `cluster` has left. With this cluster's own id, resumes stopped sweeps.
    pub async fn adopt(&self, cluster: ClusterId, validate_only: bool) -> Result<pb::AdoptClusterResponse, Error> {
        adoption::adopt(&self.controller, cluster, validate_only).await
    }

    /// Deletes a hold, unless its holder may still need it.
    pub async fn release(&self, request: &pb::ReleaseHoldRequest) -> Result<pb::ReleaseHoldResponse, Error> {
        adoption::release(&self.controller, request).await
    }

    /// Keeps the number of `faults` that a check of one of this cluster's backups has found in the status, until the next
    /// such check. `read` says whether it compared checksums, which no sweep does.
    pub fn note_verified(&self, faults: u64, read: bool) {
        let mut status = self.controller.status.lock();
        status.objects_missing = faults;
        if read {
            status.objects_damaged = faults;
        }
    }

    /// Returns what this broker knows as the controller.
    pub fn status(&self) -> Status {
        let cluster = self.controller.with_table(MetadataTable::cluster_id);
        let stopped = cluster.and_then(|cluster| self.controller.check_not_shared(cluster).err());
        let status = self.controller.status.lock().clone();
        Status { sweep_error: stopped.map(|error| error.message).or(status.sweep_error), ..status }
    }

    /// Waits for the next tick at which this broker is the controller of a cluster with an archive. `since` is the time
    /// from which it has been; it is also returned.
    async fn tick(&self, since: &mut Option<Duration>) -> Duration {
        let Saver { env, cluster, timing, .. } = &self.controller.here.saver;
        loop {
            env.sleep(timing.tick).await;
            let leads = cluster.is_controller() && cluster.table().with(|table| table.archive().id().is_some());
            let is_restoring = leads && cluster.table().with(|table| table.archive().is_restoring());
            let mut status = self.controller.status.lock();
            if !leads {
                // Other controllers go on, so all else would be outdated when this broker leads again.
                *status = Status { swept_bytes: status.swept_bytes, ..Status::default() };
                self.controller.is_shared.store(false, Ordering::Relaxed);
            } else if status.since.is_none() {
                status.since = Some(env.now());
            }
            if leads && !is_restoring {
                return *since.get_or_insert(env.elapsed());
            }
            (*since, *self.controller.attempt.lock()) = (None, None);
        }
    }

    async fn back_up_regularly(&self) {
        let (controller, mut since) = (&self.controller, None);
        loop {
            let since = self.tick(&mut since).await;
            // Taken first, because the backup that is running may make the next one needless.
            let turn = controller.turn().await;
            let interval = controller.with_table(|table| table.config().backup_interval());
            let due = next_backup(since, *controller.attempt.lock(), interval, controller.here.saver.timing.retry);
            if controller.env().elapsed() >= due {
                // The status has the error.
                drop(controller.take(&turn, Purpose::Plain, &|_| {}).await);
            }
        }
    }

    async fn sweep_regularly(&self) {
        let (controller, mut since, mut last) = (&self.controller, None, None);
        loop {
            let since = self.tick(&mut since).await;
            let intervals = controller.with_table(|it| (it.config().sweep_interval(), it.config().backup_interval()));
            if controller.env().elapsed() >= next_sweep(since, last, intervals) {
                // The status has the error.
                drop(self.sweep().await);
                last = Some(controller.env().elapsed());
            }
        }
    }
}

/// Returns when the next backup is due on a broker that has been the controller from the time `since`.
fn next_backup(since: Duration, last: Option<Attempt>, interval: Duration, retry: Duration) -> Duration {
    let (from, wait) = match last {
        // Other elections tend to come with that of the controller.
        None => (since, retry),
        Some(Attempt { began, failures: 0 }) => (began, interval),
        Some(Attempt { began, failures }) => (began, delay_after(failures, retry..=interval)),
    };
    from.saturating_add(wait.min(interval))
}

/// Returns when the next sweep is due. `last` is the end of this process's last one. The first comes early, so that a
/// cluster whose controller changes often is swept too.
fn next_sweep(since: Duration, last: Option<Duration>, (interval, backup_interval): (Duration, Duration)) -> Duration {
    let first = since.saturating_add(interval.min(backup_interval));
    last.map_or(first, |last| first.max(last.saturating_add(interval)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_backups_are_tried_again_after_growing_waits() {
        let seconds = Duration::from_secs;
        let due = |last| next_backup(seconds(50), last, seconds(300), seconds(2)).as_secs();
        assert_eq!(due(None), 52);
        let after = [0, 1, 2, 8, 9, u32::MAX].map(|failures| due(Some(Attempt { began: seconds(100), failures })));
        assert_eq!(after, [400, 102, 104, 356, 400, 400]);
    }

    #[test]
    fn sweeps_of_one_process_are_an_interval_apart_even_if_it_is_elected_again() {
        let seconds = Duration::from_secs;
        let due = |last: Option<u64>| next_sweep(seconds(9_000), last.map(seconds), (seconds(3_600), seconds(300)));
        assert_eq!([None, Some(100), Some(8_000), Some(9_500)].map(due), [9_300, 9_300, 11_600, 13_100].map(seconds));
    }
}
