//! Merges identical events, so that a client that retries does not flood the audit log.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::event::Event;

/// Identical events are reported at most once in this interval.
pub(super) const INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of different events in one interval.
pub(super) const DIFFERENT_MAX: usize = 10_000;

/// What to do with an event.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Occurrence {
    /// No identical event was reported recently, so this one must be reported now.
    First,
    /// The event repeats a recent one and was only counted. [`Repeats::take_due`] will report the count.
    Repeated,
    /// The event must be dropped, because there were too many different events recently.
    TooMany,
}

/// Events that were reported within the last [`INTERVAL`].
#[derive(Debug, Default)]
pub(super) struct Repeats {
    /// How often each event has occurred since it was reported.
    counts: HashMap<Arc<Event>, u64>,
    /// The recently reported events, each with the time until which its repeats are only counted. Earliest first.
    ends: VecDeque<(Instant, Arc<Event>)>,
}

impl Repeats {
    pub(super) fn note(&mut self, event: &Event, now: Instant) -> Occurrence {
        if let Some(count) = self.counts.get_mut(event) {
            *count += 1;
            return Occurrence::Repeated;
        }
        if self.counts.len() >= DIFFERENT_MAX {
            return Occurrence::TooMany;
        }
        self.begin_interval(Arc::new(event.clone()), now);
        Occurrence::First
    }

    fn begin_interval(&mut self, event: Arc<Event>, now: Instant) {
        self.counts.insert(Arc::clone(&event), 0);
        self.ends.push_back((now + INTERVAL, event));
    }

    /// Returns the events whose interval has ended and that were repeated in it, each with the number of repeats.
    /// These begin a new interval. Events without repeats are forgotten.
    pub(super) fn take_due(&mut self, now: Instant) -> Vec<(Arc<Event>, u64)> {
        let mut due = Vec::new();
        while let Some((_, event)) = self.ends.pop_front_if(|(end, _)| *end <= now) {
            if let Some(count @ 1..) = self.counts.remove(&event) {
                self.begin_interval(Arc::clone(&event), now);
                due.push((event, count));
            }
        }
        due
    }
}
