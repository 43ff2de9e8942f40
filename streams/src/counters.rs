//! The counters of a process's metrics. They outlive its tasks and sessions, so they never go back.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;

/// The bounds of the buckets for the duration of a commit.
const COMMIT_SECONDS: [f64; 11] = [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];

/// The name and the value of a series' own label.
pub(crate) type Label = [(&'static str, String); 1];

/// What has become of the records in this process, since its start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Counts {
    /// Records that came too late for a window or a join.
    pub late: u64,
    /// Records that were set aside as [dead letters](crate::App::dead_letters).
    pub bad: u64,
    /// Records that were written to outputs.
    pub written: u64,
}

/// Records are counted once their commit is known to be done.
pub(crate) struct Counters {
    pub(crate) late: Counter,
    pub(crate) dead_letters: Counter,
    pub(crate) written: Counter,
    pub(crate) corrections: Counter,
    pub(crate) commits: Counter,
    pub(crate) failed_commits: Counter,
    pub(crate) commit_seconds: Histogram,
    pub(crate) sink_failures: Family<Label, Counter>,
}

impl Default for Counters {
    fn default() -> Self {
        let (late, dead_letters, written, corrections, commits, failed_commits, sink_failures) = Default::default();
        let commit_seconds = Histogram::new(COMMIT_SECONDS);
        Self { late, dead_letters, written, corrections, commits, failed_commits, commit_seconds, sink_failures }
    }
}

impl Counters {
    pub(crate) fn counts(&self) -> Counts {
        Counts { late: self.late.get(), bad: self.dead_letters.get(), written: self.written.get() }
    }

    /// Returns the counter of a sink's failed calls.
    pub(crate) fn failures_of(&self, sink: &str) -> Counter {
        self.sink_failures.get_or_create(&[("sink", sink.to_owned())]).clone()
    }
}
