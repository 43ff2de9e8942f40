//! What a writer shows of itself: events, figures and readiness.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flowstone_tables::{Error, Version};
use tokio::sync::watch;

use super::settings::Settings;

/// Time beyond two intervals after which a writer without a commit is not ready.
const GRACE: Duration = Duration::from_secs(30);
/// Time after which an outage is told again.
const REMIND_AFTER: Duration = Duration::from_secs(30);

/// Something that the user should be told.
#[non_exhaustive]
pub enum Event<'a> {
    /// The writer has committed this number of rows, and this version has them.
    Committed(u64, &'a Version),
    /// Something is wrong, but the writer goes on.
    Warning(&'a str),
    /// Anything else.
    Note(&'a str),
}

/// The figures of one process, since its start.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Status {
    /// Committed rows.
    pub rows: u64,
    /// Bad records among them.
    pub bad_records: u64,
    /// Commits of records.
    pub commits: u64,
    /// Time that those commits took, with their uploads.
    pub commit_time: Duration,
    /// Rows that are read, and not yet committed.
    pub pending_rows: u64,
    /// Offsets of this writer's partitions that it has yet to read.
    pub unread_offsets: i64,
    /// Offsets of this writer's partitions that the table lacked at the last look; `None` if that look failed.
    pub lag_offsets: Option<i64>,
    /// Number of this writer's partitions.
    pub partitions: usize,
    /// Rounds of upkeep that have failed.
    pub upkeep_failures: u64,
    /// Why the writer has ended, if it is one of many and has not worked since.
    pub stopped: Option<Error>,
    /// Whether the table has ever been opened.
    pub(super) was_opened: bool,
    /// Whether a file is stored whose commit has no outcome yet.
    pub(super) has_uncommitted_file: bool,
    /// The present outage, and when it was last told.
    problem: Option<(String, Instant)>,
    /// When the writer last committed, or found nothing to commit.
    pub(super) confirmed_at: Option<Instant>,
}

/// Collects the [`Status`] of a writer, and passes its events on. Clones share both.
#[derive(Clone)]
pub struct Monitor {
    pub(super) table: String,
    silence_max: Duration,
    status: watch::Sender<Status>,
    listener: Arc<dyn Fn(Event<'_>) + Send + Sync>,
}

impl Monitor {
    /// Returns the monitor for a writer with `settings`.
    pub fn new(settings: &Settings, listener: impl Fn(Event<'_>) + Send + Sync + 'static) -> Self {
        let silence_max = settings.commit_interval.saturating_mul(2).saturating_add(GRACE);
        Self {
            table: settings.table.clone(),
            silence_max,
            status: watch::Sender::default(),
            listener: Arc::new(listener),
        }
    }

    /// Returns the present figures.
    pub fn status(&self) -> Status {
        self.status.borrow().clone()
    }

    /// Succeeds if the writer has lately committed, or found nothing to commit. The error says why it is not ready.
    pub fn readiness(&self) -> Result<(), String> {
        match self.status() {
            Status { stopped: Some(why), .. } => Err(format!("stopped: {why}")),
            Status { problem: Some((why, _)), .. } => Err(why),
            Status { confirmed_at: Some(at), .. } if at.elapsed() <= self.silence_max => Ok(()),
            Status { confirmed_at: Some(at), .. } => Err(format!("no commit for {} seconds", at.elapsed().as_secs())),
            _ => Err("no commit yet".to_owned()),
        }
    }

    pub(super) fn tell(&self, event: Event<'_>) {
        (self.listener)(event);
    }

    pub(super) fn update(&self, change: impl FnOnce(&mut Status)) {
        self.status.send_modify(change);
    }

    /// Makes the writer not ready, until [`Self::confirm`].
    pub(super) fn fail(&self, why: &dyn fmt::Display) {
        let told_at = self.status().problem.map(|(_, at)| at).filter(|at| at.elapsed() < REMIND_AFTER);
        let problem = Some((why.to_string(), told_at.unwrap_or_else(Instant::now)));
        self.update(|status| {
            status.problem = problem;
            status.lag_offsets = None;
        });
        if told_at.is_none() {
            self.tell(Event::Warning(&format!("{why}; trying again")));
        }
    }

    /// Notes that the writer has ended for this reason, until [`Self::confirm`].
    pub(super) fn stop(&self, why: Error) {
        self.update(|status| {
            status.stopped = Some(why);
            status.lag_offsets = None;
            status.partitions = 0;
        });
    }

    pub(super) fn confirm(&self) {
        let before = self.status();
        if before.problem.is_some() || before.stopped.is_some() {
            self.tell(Event::Note("the writer works again"));
        }
        self.update(|status| {
            status.problem = None;
            status.stopped = None;
            status.confirmed_at = Some(Instant::now());
        });
    }
}
