//! [`DiskWatch`]: notices that the disk of the data directory or of the journal hangs or fails, also while no
//! client writes.
//!
//! A probe writes one byte and flushes it. The write blocks on a frozen file system, and the flush on a device that does
//! not answer. The byte goes into the directory's lock file, whose content no release reads. A probe
//! also fails if that file is gone, because writes to the files of a deleted directory still succeed.

mod speed;

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::{Duration, Instant};

use flowstone_protocol::peer::DiskProbe;
use flowstone_storage::Journal;
use flowstone_storage::data_dir::LOCK_NAME;
use flowstone_storage::disk::is_disk_full;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use self::speed::Speed;
use crate::readiness::Readiness;

/// Pause between two probes, unless a caller asks for one.
const PAUSE: Duration = Duration::from_secs(2);
/// Duration of a probe from which the disk stalls. A probe's duration is counted in these steps instead of being read
/// from the clock, so that a pause of the whole process does not count.
const STEP: Duration = Duration::from_secs(1);
/// Steps of a probe from which the disk hangs.
const HANG_STEPS: u32 = 10;
/// Steps below which a probe ends a hang. The distance from [`HANG_STEPS`] keeps the state from changing back and forth.
const RETURN_STEPS: u32 = HANG_STEPS / 2;
/// Number of good probes in a row after which a failed disk counts as working again.
const GOOD_PROBES_MIN: u32 = 5;
/// Key of the reason in [`Readiness`].
const CONCERN: &str = "disk";
/// Key of the reason for a data directory that is gone.
const GONE: &str = "data directory";

/// State of this broker's disk, by its latest probes.
#[derive(Clone, Debug, Default)]
pub struct DiskWatch(Arc<Probes>);

#[derive(Debug, Default)]
struct Probes {
    latest: watch::Sender<Probed>,
    /// Changes only when a hang begins or ends.
    hangs: watch::Sender<bool>,
    /// Number of good probes that must still follow the last failed one.
    good_probes_due: AtomicU32,
    wanted: Notify,
    /// Locked only for a copy or an update.
    speed: Mutex<Speed>,
    /// Whether the latest probe has come to the journal's own disk.
    is_at_journal: AtomicBool,
}

#[derive(Clone, Copy, Debug, Default)]
struct Probed {
    state: DiskProbe,
    /// When the probe that has decided `state` began.
    began: Option<Instant>,
}

impl DiskWatch {
    pub fn hangs(&self) -> bool {
        *self.0.hangs.borrow()
    }

    /// Returns whether one of the last few probes has failed. A disk that works only now and then stays failed.
    pub fn fails(&self) -> bool {
        self.0.good_probes_due.load(Ordering::Relaxed) > 0
    }

    /// Returns the duration of the last probe if it was slow. A disk that hangs is not slow: no timeout waits for it.
    pub(crate) fn latest_slow_flush(&self) -> Option<Duration> {
        self.0.speed.lock().latest().filter(|_| !self.hangs())
    }

    /// Like [`Self::latest_slow_flush`], but only once the probes have been slow for some seconds.
    pub(crate) fn lasting_slow_flush(&self) -> Option<Duration> {
        self.0.speed.lock().lasting().filter(|_| !self.hangs())
    }

    /// Returns a receiver that changes when a hang begins or ends.
    pub(crate) fn changes(&self) -> watch::Receiver<bool> {
        self.0.hangs.subscribe()
    }

    pub(crate) fn state(&self) -> DiskProbe {
        self.0.latest.borrow().state
    }

    /// Returns whether the disk stalls or hangs. The threads of replicas may then be blocked, with an outdated status.
    pub(crate) fn is_stuck(&self) -> bool {
        is_stuck(self.state())
    }

    /// Returns the state by a probe that began at most `age_max` ago, and starts one if there is none. A disk that is
    /// stuck is reported at once, so this takes two steps at most.
    pub(crate) async fn probed(&self, age_max: Duration) -> DiskProbe {
        let asked = Instant::now();
        let answers = |it: &Probed| is_stuck(it.state) || it.began.is_some_and(|began| began + age_max >= asked);
        let mut latest = self.0.latest.subscribe();
        if !answers(&latest.borrow()) {
            self.0.wanted.notify_one();
        }
        let answered = timeout(2 * STEP, latest.wait_for(answers)).await;
        answered.ok().and_then(Result::ok).map_or(DiskProbe::Stalls, |probed| probed.state)
    }

    /// Probes the disks of `data_dir` and `journal` until the task is aborted. The broker is not ready while one hangs.
    #[inline(never)]
    pub fn run(self, data_dir: &Path, journal: Arc<Journal>, readiness: Readiness) -> BoxFuture<'static, ()> {
        let path = data_dir.join(LOCK_NAME);
        Box::pin(async move {
            let (mut files, mut counted) = ([None, None], Instant::now());
            loop {
                let (began, mut steps) = (Instant::now(), 0);
                let (this, path, journal_dir) = (self.clone(), path.clone(), journal.own_dir());
                let opened = std::mem::take(&mut files);
                let mut probing =
                    tokio::task::spawn_blocking(move || this.probe_both(opened, &path, journal_dir.as_deref()));
                let ended = loop {
                    if let Ok(ended) = timeout(STEP, &mut probing).await {
                        break ended;
                    }
                    steps += 1;
                    self.publish(judged(self.state(), steps, None), began, &readiness);
                };
                // An error means that the runtime shuts down.
                let Ok((opened, written)) = ended else { return };
                files = opened;
                self.0.speed.lock().probed(began, began.elapsed());
                // Probes that callers ask for in between do not end a failure sooner.
                if written.is_err() || began >= counted + PAUSE {
                    let due = self.0.good_probes_due.load(Ordering::Relaxed).saturating_sub(1);
                    let due = if written.is_ok() { due } else { GOOD_PROBES_MIN };
                    self.0.good_probes_due.store(due, Ordering::Relaxed);
                    counted = began;
                }
                if let Err(error) = &written
                    && self.state() != DiskProbe::Fails
                {
                    tracing::error!(%error, "cannot write to {}: check the disk", self.probed_place());
                }
                match &written {
                    Err(error) if error.kind() == ErrorKind::NotFound => readiness.hold(GONE, error.to_string()),
                    _ => readiness.release(GONE),
                }
                self.publish(judged(self.state(), steps, Some(written.is_ok())), began, &readiness);
                if !self.hangs() {
                    drop(timeout(PAUSE, self.0.wanted.notified()).await);
                }
            }
        })
    }

    /// Probes the data directory's lock file `path`, and then the journal's folder on another disk, if it has one. That
    /// folder does not change while the broker runs.
    fn probe_both(
        &self,
        [of_data, of_journal]: [Option<File>; 2],
        path: &Path,
        journal_dir: Option<&Path>,
    ) -> ([Option<File>; 2], io::Result<()>) {
        self.0.is_at_journal.store(false, Ordering::Relaxed);
        let (of_data, written) = probe(of_data, path);
        let Some(dir) = journal_dir.filter(|_| written.is_ok()) else { return ([of_data, of_journal], written) };
        self.0.is_at_journal.store(true, Ordering::Relaxed);
        let (of_journal, written) = probe(of_journal, &dir.join(LOCK_NAME));
        ([of_data, of_journal], written)
    }

    fn probed_place(&self) -> &'static str {
        match self.0.is_at_journal.load(Ordering::Relaxed) {
            true => "the journal in `storage.journal_dir`",
            false => "the data directory",
        }
    }

    fn publish(&self, state: DiskProbe, began: Instant, readiness: &Readiness) {
        self.0.latest.send_replace(Probed { state, began: Some(began) });
        let hangs = state == DiskProbe::Hangs;
        if !self.0.hangs.send_if_modified(|known| std::mem::replace(known, hangs) != hangs) {
            return;
        }
        if hangs {
            let place = self.probed_place();
            readiness.hold(CONCERN, format!("it hangs: a write to {place} does not end"));
            tracing::error!(
                "the disk hangs: this broker is not ready, and other brokers lead where they can; check the volume of \
                 {place}"
            );
        } else {
            readiness.release(CONCERN);
            tracing::info!("the disk does not hang any more");
        }
    }
}

/// Returns whether a disk in this state stalls or hangs.
pub(crate) fn is_stuck(state: DiskProbe) -> bool {
    matches!(state, DiskProbe::Stalls | DiskProbe::Hangs)
}

/// Returns the state that follows `before` once a probe has taken `steps`. `has_succeeded` is `None` while it runs.
fn judged(before: DiskProbe, steps: u32, has_succeeded: Option<bool>) -> DiskProbe {
    let limit = if before == DiskProbe::Hangs { RETURN_STEPS } else { HANG_STEPS };
    match has_succeeded {
        _ if steps >= limit => DiskProbe::Hangs,
        None if before == DiskProbe::Hangs => DiskProbe::Hangs,
        None => DiskProbe::Stalls,
        Some(true) => DiskProbe::Works,
        Some(false) => DiskProbe::Fails,
    }
}

/// Writes and flushes one byte. Returns the file, which stays open so that a lack of descriptors fails no probe.
fn probe(opened: Option<File>, path: &Path) -> (Option<File>, io::Result<()>) {
    if matches!(path.try_exists(), Ok(false)) {
        let text = format!(
            "{} is gone: if its directory was moved or unmounted, put it back; otherwise restart this broker once no \
             replica says that its files are not saved",
            path.display()
        );
        return (opened, Err(io::Error::new(ErrorKind::NotFound, text)));
    }
    let file = match opened.map_or_else(|| File::options().write(true).open(path), Ok) {
        Ok(file) => file,
        Err(error) => return (None, Err(error)),
    };
    let written = match file.write_all_at(b"\n", 0).and_then(|()| file.sync_data()) {
        // The disk has answered. SMB refuses writes to a locked file.
        Err(error) if is_disk_full(&error) || error.kind() == ErrorKind::PermissionDenied => Ok(()),
        written => written,
    };
    (Some(file), written)
}

#[cfg(test)]
mod tests {
    use DiskProbe::{Fails, Hangs, Stalls, Works};

    use super::*;

    #[test]
    fn disk_hangs_from_a_long_probe_until_a_quick_one() {
        let rows = [
            (Works, 0, Some(true), Works),
            (Works, 0, Some(false), Fails),
            (Works, 1, None, Stalls),
            (Stalls, 9, Some(true), Works),
            (Stalls, 10, None, Hangs),
            (Hangs, 600, Some(true), Hangs),
            (Hangs, 1, None, Hangs),
            (Hangs, 9, Some(true), Hangs),
            (Hangs, 4, Some(true), Works),
        ];
        for (before, steps, has_succeeded, expected) in rows {
            assert_eq!(judged(before, steps, has_succeeded), expected, "{before:?}, {steps}, {has_succeeded:?}");
        }
    }

    #[test]
    fn probe_of_deleted_file_fails_although_it_is_open() {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let path = folder.path().join(LOCK_NAME);
        std::fs::write(&path, "").expect("written");
        let (opened, written) = probe(None, &path);
        written.expect("it works");
        std::fs::remove_file(&path).expect("removed");
        assert_eq!(probe(opened, &path).1.expect_err("it is gone").kind(), ErrorKind::NotFound);
    }
}
