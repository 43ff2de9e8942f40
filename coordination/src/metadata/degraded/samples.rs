//! A broker's measurements of its flushes, and of the round trips to other brokers.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use flowstone_protocol::BrokerId;

use crate::metadata::table::MetadataTable;

/// Interval at which a broker takes one sample of its flushes, and one of each round trip.
pub const SAMPLE_EVERY: Duration = Duration::from_secs(1);
/// Age from which a sample no longer counts.
const WINDOW: Duration = Duration::from_secs(5);
/// Number of samples below which a duration is unknown.
const SAMPLES_MIN: usize = 3;
/// Number of other brokers to which a broker measures the round trip.
const PROBED_MAX: usize = 4;

/// Medians of a broker's samples of the last seconds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Timings {
    /// Duration of a flush; `None` if the broker had too few.
    pub flush: Option<Duration>,
    pub round_trips: Vec<RoundTrip>,
    /// Brokers that do not answer at all; see [`crate::metadata::links`].
    pub unreached: Vec<BrokerId>,
}

/// Time that another broker takes to answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RoundTrip {
    pub to: BrokerId,
    pub recent: Duration,
    /// Lowest value of `recent` since the measuring broker started.
    pub best: Duration,
}

/// Samples from which a broker computes its [`Timings`].
#[derive(Debug, Default)]
pub struct Samples {
    flushes: Window,
    /// Samples of the round trip to each broker, and their lowest median so far.
    round_trips: BTreeMap<BrokerId, (Window, Duration)>,
}

impl Samples {
    pub fn flushed(&mut self, took: Duration, now: Instant) {
        self.flushes.add(took, now);
    }

    pub fn answered(&mut self, by: BrokerId, took: Duration, now: Instant) {
        let (window, best) = self.round_trips.entry(by).or_insert_with(|| (Window::default(), Duration::MAX));
        window.add(took, now);
        *best = window.median(now).unwrap_or(Duration::MAX).min(*best);
    }

    /// Forgets the brokers that have left the cluster.
    pub fn keep(&mut self, table: &MetadataTable) {
        self.round_trips.retain(|broker, _| table.broker(*broker).is_some());
    }

    pub fn timings(&self, now: Instant) -> Timings {
        let round_trips = self
            .round_trips
            .iter()
            .filter_map(|(to, (window, best))| Some(RoundTrip { to: *to, recent: window.median(now)?, best: *best }));
        Timings { flush: self.flushes.median(now), round_trips: round_trips.collect(), unreached: Vec::new() }
    }
}

/// Durations, each with the time at which it was measured.
#[derive(Debug, Default)]
struct Window(VecDeque<(Instant, Duration)>);

impl Window {
    fn add(&mut self, sample: Duration, now: Instant) {
        self.0.retain(|(at, _)| now.saturating_duration_since(*at) < WINDOW);
        self.0.push_back((now, sample));
    }

    fn median(&self, now: Instant) -> Option<Duration> {
        let recent = self.0.iter().filter(|(at, _)| now.saturating_duration_since(*at) < WINDOW);
        let recent: Vec<Duration> = recent.map(|(_, sample)| *sample).collect();
        if recent.len() < SAMPLES_MIN { None } else { median(recent) }
    }
}

/// Returns the middle duration, and the longer one of two.
pub fn median(mut durations: Vec<Duration>) -> Option<Duration> {
    durations.sort_unstable();
    durations.get(durations.len() / 2).copied()
}

/// Returns the brokers to which `me` measures the round trip: the next live ones in a ring of ids. So each broker is
/// measured by as many others, whatever the size of the cluster. Returns none if there is nothing to compare.
pub fn probed_by(table: &MetadataTable, me: BrokerId) -> Vec<BrokerId> {
    let others = table.brokers().filter(|broker| !broker.fenced && broker.id != me);
    let mut others: Vec<BrokerId> = others.map(|broker| broker.id).collect();
    others.sort_unstable_by_key(|other| (*other < me, *other));
    others.truncate(if others.len() < 2 { 0 } else { PROBED_MAX });
    others
}
