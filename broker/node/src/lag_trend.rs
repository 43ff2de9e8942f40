//! Tells whether the lag of a broker's replicas shrinks, by comparing a report of the health with an earlier one.

use std::cmp::Ordering;
use std::collections::HashMap;
use std::time::{Duration, Instant};

use flowstone_protocol::{BrokerId, ReplicaId};
use parking_lot::Mutex;

/// Minimum age of the sample with which a report is compared. A copy that is limited in rate advances in steps.
pub(crate) const SPAN_MIN: Duration = Duration::from_secs(5);
/// Maximum age of that sample. An older one may be about another fault.
const SPAN_MAX: Duration = Duration::from_secs(300);

/// How far a replica is behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Lag {
    /// Number of entries that it lacks according to its leader. The leader does not see the progress of a copy.
    pub(crate) entries: u64,
    /// The finished part and the size of its snapshot transfer, if one is running.
    pub(crate) copy: Option<(u64, u64)>,
}

/// The replicas that partitions lack, each with its lag if that is known.
pub(crate) type Lags = HashMap<(BrokerId, ReplicaId), Option<Lag>>;

/// How the lag of a broker's replicas develops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trend {
    Shrinks,
    Stands,
    Grows,
}

/// The lags in two earlier reports of this controller.
#[derive(Debug, Default)]
pub struct LagSamples {
    /// The older and the newer sample. The lock is never held across an `await`.
    samples: Mutex<[Option<(Instant, Lags)>; 2]>,
}

impl LagSamples {
    /// Records `lags`, and returns the trend of each broker for which an earlier sample tells it.
    pub(crate) fn trends(&self, lags: Lags, now: Instant) -> HashMap<BrokerId, Trend> {
        let age = |(at, _): &(Instant, Lags)| now.saturating_duration_since(*at);
        let mut samples = self.samples.lock();
        let [older, newer] = &mut *samples;
        if newer.as_ref().is_some_and(|sample| age(sample) >= SPAN_MIN) {
            *older = newer.take();
        }
        let earlier = older.as_ref().filter(|sample| age(sample) <= SPAN_MAX);
        let trends = earlier.map(|(_, earlier)| compared(earlier, &lags)).unwrap_or_default();
        newer.get_or_insert((now, lags));
        trends
    }
}

/// Numbers of a broker's replicas, by what has happened to them between two samples.
#[derive(Default)]
struct Tally {
    closer: usize,
    standing: usize,
    further: usize,
    caught_up: usize,
    fallen_behind: usize,
}

fn compared(earlier: &Lags, now: &Lags) -> HashMap<BrokerId, Trend> {
    let mut tallies: HashMap<BrokerId, Tally> = HashMap::new();
    for (key, was) in earlier {
        let tally = tallies.entry(key.0).or_default();
        match (was, now.get(key)) {
            (Some(_), None) => tally.caught_up += 1,
            (Some(was), Some(Some(is))) => match change(*was, *is) {
                Some(Ordering::Less) => tally.closer += 1,
                Some(Ordering::Equal) => tally.standing += 1,
                Some(Ordering::Greater) => tally.further += 1,
                None => {}
            },
            _ => {}
        }
    }
    for (broker, _) in now.keys().filter(|key| !earlier.contains_key(key)) {
        tallies.entry(*broker).or_default().fallen_behind += 1;
    }
    let trends = tallies.into_iter().filter_map(|(broker, tally)| {
        // Replicas that take turns at being behind make no progress.
        let better = tally.closer + tally.caught_up.saturating_sub(tally.fallen_behind);
        match (better, tally.further, tally.standing) {
            (0, 0, 0) => None,
            (0, 0, _) => Some((broker, Trend::Stands)),
            (better, worse, _) if better >= worse => Some((broker, Trend::Shrinks)),
            _ => Some((broker, Trend::Grows)),
        }
    });
    trends.collect()
}

/// Compares the lag `is` with the lag `was`. Returns `None` if a copy has just begun, which shows nothing yet.
fn change(was: Lag, is: Lag) -> Option<Ordering> {
    match (was.copy, is.copy) {
        (Some((was_done, was_size)), Some((done, size))) if was_size == size => Some(was_done.cmp(&done)),
        (Some((was_done, _)), Some((done, _))) if done > was_done => Some(Ordering::Less),
        (None, Some(_)) => None,
        _ => Some(is.entries.cmp(&was.entries)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BROKER: BrokerId = BrokerId::new(2);

    /// Replica id, entries, and progress of a copy.
    type Row = (u64, u64, Option<(u64, u64)>);

    fn lags(rows: &[Row]) -> Lags {
        rows.iter().map(|&(id, entries, copy)| ((BROKER, ReplicaId::new(id)), Some(Lag { entries, copy }))).collect()
    }

    #[test]
    fn lag_shrinks_only_if_replicas_come_closer() {
        let rows: [(&[Row], &[Row], Option<Trend>); 9] = [
            (&[], &[(1, 9, None)], None),
            (&[(1, 9, None)], &[(1, 5, None)], Some(Trend::Shrinks)),
            (&[(1, 0, None)], &[(1, 0, None)], Some(Trend::Stands)),
            (&[(1, 5, None)], &[(1, 9, None)], Some(Trend::Grows)),
            (&[(1, 5, None), (2, 5, None)], &[(1, 5, None)], Some(Trend::Shrinks)),
            (&[(1, 5, None), (2, 5, None)], &[(1, 5, None), (3, 5, None)], Some(Trend::Stands)),
            (&[(1, 5, None)], &[(1, 9, Some((0, 80)))], None),
            (&[(1, 5, Some((10, 80)))], &[(1, 9, Some((20, 80)))], Some(Trend::Shrinks)),
            (&[(1, 5, Some((10, 80)))], &[(1, 9, Some((10, 80)))], Some(Trend::Stands)),
        ];
        for (earlier, now, expected) in rows {
            assert_eq!(compared(&lags(earlier), &lags(now)).get(&BROKER).copied(), expected, "{earlier:?}, {now:?}");
        }
    }

    #[test]
    fn trend_needs_a_sample_that_is_neither_too_new_nor_too_old() {
        let (samples, began) = (LagSamples::default(), Instant::now());
        let look = |second: u64, entries: u64| {
            samples.trends(lags(&[(1, entries, None)]), began + Duration::from_secs(second)).get(&BROKER).copied()
        };
        assert_eq!([look(0, 90), look(1, 80)], [None, None]);
        assert_eq!([look(5, 70), look(6, 70)], [Some(Trend::Shrinks); 2]);
        assert_eq!([look(10, 70), look(1_000, 10)], [Some(Trend::Stands), None]);
    }
}
