//! What a writer shows of itself: events, figures and readiness.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flowstone_tables::Version;
use prometheus_client::encoding::text;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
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
    /// The present outage, and when it was last told.
    problem: Option<(String, Instant)>,
    /// When the writer last committed, or found nothing to commit.
    pub(super) confirmed_at: Option<Instant>,
}

/// Collects the [`Status`] of a writer, and passes its events on. Clones share both.
#[derive(Clone)]
pub struct Monitor {
    table: String,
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
            Status { problem: Some((why, _)), .. } => Err(why),
            Status { confirmed_at: Some(at), .. } if at.elapsed() <= self.silence_max => Ok(()),
            Status { confirmed_at: Some(at), .. } => Err(format!("no commit for {} seconds", at.elapsed().as_secs())),
            _ => Err("no commit yet".to_owned()),
        }
    }

    /// Returns the metrics in OpenMetrics' text format.
    pub fn metrics(&self) -> Result<String, fmt::Error> {
        let (status, label) = (self.status(), ("table".into(), self.table.clone().into()));
        let mut registry = Registry::with_prefix_and_labels("flowstone", [label].into_iter());
        for (name, help, value) in [
            (
                "table_ready",
                "Whether the writer commits what there is to commit",
                Some(self.readiness().is_ok().into()),
            ),
            ("table_lag_offsets", "Offsets of the writer's partitions that the table lacks", status.lag_offsets),
            ("table_partitions", "Partitions that the writer reads", Some(status.partitions as i64)),
        ] {
            if let Some(value) = value {
                registry.register(name, help, ConstGauge::new(value));
            }
        }
        for (name, help, value) in [
            ("table_rows", "Rows that the writer has committed", status.rows),
            ("table_bad_records", "Rows of records that did not decode or fit", status.bad_records),
            ("table_commits", "Commits of records", status.commits),
            ("table_upkeep_failures", "Rounds of upkeep that have failed", status.upkeep_failures),
        ] {
            registry.register(name, help, ConstCounter::new(value));
        }
        let seconds = ConstCounter::new(status.commit_time.as_secs_f64());
        registry.register("table_commit_seconds", "Time that commits of records took", seconds);
        let mut encoded = String::new();
        text::encode(&mut encoded, &registry).map(|()| encoded)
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
        self.update(|status| (status.problem, status.lag_offsets) = (problem, None));
        if told_at.is_none() {
            self.tell(Event::Warning(&format!("{why}; trying again")));
        }
    }

    pub(super) fn confirm(&self) {
        if self.status().problem.is_some() {
            self.tell(Event::Note("the writer works again"));
        }
        self.update(|status| (status.problem, status.confirmed_at) = (None, Some(Instant::now())));
    }
}
