//! [`Backups`]: one broker's work on backups and sweeps, and when the controller starts them.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use flowstone_basics::backoff::{Backoff, delay_after};
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_protocol::{ClusterId, Error, pb};
use flowstone_storage::ArchivedObject;
use futures::future::{join, join5};
use prost::Message;

use super::adoption;
use super::calls::LossRequest;
use super::cluster::{Cluster, Report, Timing, report};
use super::controller::{Attempt, Controller, Purpose, Status};
use super::manifest::Summary;
use super::save::Saver;
use super::timed_store::TimedStore;
use super::verify::verify_backup;
use crate::env::Env;
use crate::store::Store;
use crate::sweep::Sweeper;
use crate::{Uploads, loss};

/// Takes part in backups. While its broker is the controller, it also starts them, sweeps, and looks after
/// what the archive loses.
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
        let broker = Arc::clone(&cluster);
        uploads.ledger().connect(Box::new(move || broker.table()));
        let store = Arc::new(TimedStore::new(store, Arc::clone(&env), timing.store));
        Self {
            controller: Controller::new(Saver { store, env, cluster, uploads, timing }),
            sweeper: Default::default(),
        }
    }

    /// Does this broker's work. Every broker must run this. It never returns, and may be dropped at any time.
    pub async fn run(&self) {
        let Self { controller, .. } = self;
        let repairs = join(loss::report_regularly(controller, &controller.here.saver.uploads), self.repair_when_due());
        join5(controller.here.run(), self.back_up_regularly(), self.sweep_regularly(), self.check_when_due(), repairs)
            .await;
    }

    /// Answers a request that another broker has sent with [`Cluster::call`].
    pub async fn answer(&self, request: Bytes) -> Result<Bytes, Error> {
        match LossRequest::decode(request.clone()) {
            Ok(about) if about != LossRequest::default() => {
                loss::answer(&self.controller, &self.controller.here.saver.uploads, about).await
            }
            _ => self.controller.here.answer(request).await,
        }
    }

    /// Takes a backup now, after the one that may be running.
    ///
    /// # Errors
    /// `NOT_LEADER` unless this broker is the controller throughout; `STORAGE_FAILED` if the store fails.
    pub async fn create(&self, progress: &Report) -> Result<Summary, Error> {
        // A request that comes too early is no failed backup.
        self.controller.check()?;
        let turn = self.controller.turn().await;
        let taken = self.controller.take(&turn, Purpose::ByHand, progress).await?;
        drop(turn);
        let mut summary = taken.manifest.summary;
        // The operator may have put files back, or have given records up. The status has the error of a failed check.
        if self.controller.watch.is_open(&self.controller.losses.get()) {
            report(progress, "checking the archive's losses", 0, 0);
            drop(self.check(Vec::new()).await);
        }
        loss::mark(&self.controller, [&mut summary]);
        Ok(summary)
    }

    /// Checks the backup `number` of `cluster`, or its newest one. Faults become known losses if this cluster needs
    /// the files.
    ///
    /// # Errors
    /// As [`verify_backup`].
    pub async fn verify(
        &self,
        (cluster, number): (ClusterId, Option<u64>),
        read: bool,
        progress: &Report,
    ) -> Result<pb::VerifyBackupResponse, Error> {
        let (store, env) = (self.controller.store(), self.controller.env());
        let known = self.controller.losses.get();
        let (mut verified, damaged) = verify_backup(store, env, (cluster, number), (read, &known), progress).await?;
        let Ok(own) = self.controller.check() else { return Ok(verified) };
        if verified.faults_total > 0 || !self.controller.losses.get().is_empty() {
            report(progress, "checking the archive's losses", 0, 0);
            // The status has the error, and the check is tried again.
            drop(self.check(damaged).await);
        }
        if let Some(shown) = verified.backup.as_mut().filter(|_| cluster == own) {
            let kept = self.controller.kept.lock().iter().find(|it| it.id.number == shown.number).cloned();
            let mut kept = Vec::from_iter(kept);
            self.mark(&mut kept).await;
            if let Some(kept) = kept.first().filter(|it| verified.faults_total == 0 || !it.is_complete()) {
                *shown = kept.to_pb();
            }
        }
        Ok(verified)
    }

    /// Compares all kept backups with the store, and remembers what is lost. Also reads the objects in `suspects`.
    pub async fn check(&self, suspects: Vec<ArchivedObject>) -> Result<(), Error> {
        loss::check(&self.controller, suspects).await
    }

    /// Makes the controller check soon, because something has missed a file.
    pub fn check_soon(&self) {
        self.controller.watch.check_soon();
    }

    /// Says in each backup whether it needs a lost file. `backups` are all that the archive lists of this cluster.
    pub async fn mark_all(&self, backups: &mut [Summary]) {
        // Without the copy of its manifest, the newest backup can vanish from the index.
        if self.controller.kept.lock().first().map(|it| it.id) > backups.first().map(|it| it.id) {
            drop(self.check(Vec::new()).await);
        }
        self.mark(backups).await;
    }

    /// Makes those of this cluster's `backups` partial that need a lost file, and those complete again that are mended.
    async fn mark(&self, backups: &mut [Summary]) {
        if self.controller.watch.is_outdated(&self.controller.losses.get(), backups) {
            // If this fails, no backup is called complete.
            drop(self.check(Vec::new()).await);
        }
        loss::mark(&self.controller, backups);
    }

    /// Sweeps now, after the sweep that may be running.
    pub async fn sweep(&self) -> Result<(), Error> {
        let mut sweeper = self.sweeper.lock().await;
        let swept = sweeper.sweep(&self.controller).await;
        if sweeper.has_found_all && self.controller.losses.get().is_empty() {
            self.controller.status.lock().checked_at = Some(self.controller.env().now());
        } else {
            self.check_soon();
        }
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

    /// Returns what this broker knows as the controller.
    pub fn status(&self) -> Status {
        let cluster = self.controller.with_table(MetadataTable::cluster_id);
        let stopped = cluster.and_then(|cluster| self.controller.check_not_shared(cluster).err());
        let mut status = self.controller.status.lock().clone();
        if self.controller.cluster().is_controller() {
            let mut kept = self.controller.kept.lock().clone();
            loss::mark(&self.controller, &mut kept);
            status.newest_complete = kept.iter().find(|it| it.is_complete()).cloned();
            status.oldest_at = kept.iter().map(|it| it.at).filter(|at| at.get() > 0).min();
            (status.newest, status.losses) = (kept.into_iter().next(), self.controller.losses.get());
            let found = self.controller.watch.findings.lock().as_ref().map_or(0, |findings| findings.missing);
            status.objects_missing = found.max(status.losses.objects);
        }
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
                self.controller.kept.lock().clear();
                self.controller.watch.forget();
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

    /// Checks when something is missed, and again and again while records are at risk.
    async fn check_when_due(&self) {
        let (controller, mut since) = (&self.controller, None);
        let (mut again, mut has_failed) = (Backoff::default(), false);
        loop {
            self.tick(&mut since).await;
            let losses = controller.losses.get();
            let is_new = controller.watch.is_due() || controller.watch.is_outdated(&losses, &controller.kept.lock());
            let is_again = (has_failed || losses.objects > 0) && again.is_over(controller.env().elapsed());
            if is_again || (is_new && !has_failed) {
                has_failed = self.check(Vec::new()).await.is_err();
                let (retry, interval) =
                    (controller.timing().retry, controller.with_table(|it| it.config().backup_interval()));
                if has_failed || controller.losses.get().objects > 0 {
                    again.failed_at(controller.env().elapsed(), retry..=interval.max(retry));
                } else {
                    again.succeeded();
                }
            }
        }
    }

    async fn repair_when_due(&self) {
        loop {
            self.controller.watch.until_repair_is_due().await;
            loss::repair(&self.controller, &self.controller.here.saver.uploads).await;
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
