//! Finds degraded brokers: those whose flushes, or the round trips to which, are much slower than those of their peers.
//!
//! Each broker measures [`Timings`] and sends them with its heartbeats. The controller's [`Detector`] compares them,
//! and writes its results into [`Verdicts`]. Nothing is stored. `docs/internals/replication.md` has the reasons.

mod samples;
#[cfg(test)]
mod tests;
mod verdicts;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use flowstone_protocol::BrokerId;

pub use self::samples::{RoundTrip, SAMPLE_EVERY, Samples, Timings, median, probed_by};
pub use self::verdicts::{Evidence, Measure, Verdict, Verdicts};
use super::table::MetadataTable;

/// Factor by which a broker must be slower than its peers.
const TIMES_SLOWER: u32 = 10;
/// Duration below which a flush or a round trip is never slow.
const FLOOR: Duration = Duration::from_millis(50);
/// Time for which a broker must be slow without a break.
const SLOW_FOR: Duration = Duration::from_secs(10);
/// Number of other brokers whose measurements must agree. With one, either of the two could be the odd one.
const PEERS_MIN: usize = 2;
/// Age from which a broker's timings no longer count.
const FRESH_FOR: Duration = Duration::from_secs(3);

/// The controller's comparison of the brokers' timings.
#[derive(Debug, Default)]
pub struct Detector {
    /// Last timings of each broker, and when they arrived.
    timings: BTreeMap<BrokerId, (Instant, Timings)>,
    slow_since: BTreeMap<BrokerId, Instant>,
    judged_at: Option<Instant>,
}

impl Detector {
    pub fn heard(&mut self, broker: BrokerId, timings: Timings, now: Instant) {
        self.timings.insert(broker, (now, timings));
    }

    /// Marks the brokers that have been slow for long enough as degraded, and prolongs the verdicts of those that are
    /// still slow. Must be called at least once a second.
    pub fn judge(&mut self, table: &MetadataTable, verdicts: &mut Verdicts, now: Instant) {
        let is_fresh = |at: Instant| now.saturating_duration_since(at) < FRESH_FOR;
        let is_alive = |broker: BrokerId| table.broker(broker).is_some_and(|known| !known.fenced);
        self.timings.retain(|broker, (at, _)| is_fresh(*at) && is_alive(*broker));
        // The controller was paused, and does not know what happened meanwhile.
        if !self.judged_at.replace(now).is_some_and(is_fresh) {
            self.slow_since.clear();
        }
        let slow: BTreeMap<BrokerId, Evidence> = self.slow_round_trips().chain(self.slow_flushes()).collect();
        self.slow_since.retain(|broker, _| slow.contains_key(broker));
        let alive = table.brokers().filter(|broker| !broker.fenced).count();
        for (broker, evidence) in slow {
            let since = *self.slow_since.entry(broker).or_insert(now);
            let stays_minority = 2 * (verdicts.degraded(now).count() + 1) < alive;
            if verdicts.is_degraded(broker, now) || (now.saturating_duration_since(since) >= SLOW_FOR && stays_minority)
            {
                verdicts.found_slow(broker, evidence, now);
            }
        }
    }

    /// Returns the brokers whose flushes are slow now. Brokers without flushes are left out of the comparison.
    fn slow_flushes(&self) -> impl Iterator<Item = (BrokerId, Evidence)> {
        let flushes = move || self.timings.iter().filter_map(|(broker, (_, timings))| Some((*broker, timings.flush?)));
        flushes().filter(|(_, own)| *own >= FLOOR).filter_map(move |(broker, own)| {
            let others: Vec<Duration> = flushes().filter(|(other, _)| *other != broker).map(|(_, it)| it).collect();
            let has_enough = others.len() >= PEERS_MIN;
            let peers = median(others).filter(|peers| has_enough && is_slower(own, *peers))?;
            Some((broker, Evidence { measure: Measure::Flushes, own, peers }))
        })
    }

    /// Returns the brokers to which the round trips are slow now, for most of the brokers that measure them.
    fn slow_round_trips(&self) -> impl Iterator<Item = (BrokerId, Evidence)> {
        let mut findings: BTreeMap<BrokerId, Vec<Option<Evidence>>> = BTreeMap::new();
        for (_, timings) in self.timings.values() {
            for trip in timings.round_trips.iter().filter(|trip| self.timings.contains_key(&trip.to)) {
                findings.entry(trip.to).or_default().push(slow_round_trip(trip, timings));
            }
        }
        findings.into_iter().filter_map(|(broker, findings)| {
            let slow = findings.iter().flatten().count();
            let mildest = findings.iter().flatten().min_by_key(|evidence| evidence.own)?;
            (slow >= PEERS_MIN && 2 * slow > findings.len()).then_some((broker, *mildest))
        })
    }
}

/// Compares one of the round trips in `timings` with the others, which are slow too if the measuring broker is the
/// cause. Also compares it with its own past, because a distant broker has always been slower.
fn slow_round_trip(trip: &RoundTrip, timings: &Timings) -> Option<Evidence> {
    let others = timings.round_trips.iter().filter(|other| other.to != trip.to).map(|other| other.recent);
    let peers = median(others.collect())?;
    let evidence = Evidence { measure: Measure::RoundTrips, own: trip.recent, peers };
    is_slower(trip.recent, peers.max(trip.best)).then_some(evidence)
}

fn is_slower(own: Duration, usual: Duration) -> bool {
    own >= FLOOR.max(usual.saturating_mul(TIMES_SLOWER))
}
