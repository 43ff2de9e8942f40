//! Keeps the sources of a stage together in time while they catch up.
//!
//! A window or a join behind a shuffle has the time of its slowest source. What the others send ahead only grows its state.

use std::collections::BTreeMap;

/// How far a source's time may be ahead of the slowest, in milliseconds.
const AHEAD_MAX: i64 = 1000;
/// A source that has got no record for this many milliseconds holds no other up: its broker may be away.
const STALLED_AFTER: i64 = 500;

/// How far the task of a source has come.
#[derive(Clone, Copy)]
pub(crate) struct Pace {
    /// The stage that gets its records.
    pub(super) stage: usize,
    pub(super) time: i64,
    /// Time of the clock at which its last records arrived. It is `None` if no record is left to process.
    pub(super) fetched_at: Option<i64>,
}

/// For each stage, the earliest time of the sources that are catching up.
pub(crate) struct Slowest(BTreeMap<usize, i64>);

impl Slowest {
    pub(crate) fn of(paces: impl Iterator<Item = Pace>, now: i64) -> Self {
        let mut times = BTreeMap::new();
        for pace in paces.filter(|pace| pace.fetched_at.is_some_and(|at| (0..STALLED_AFTER).contains(&(now - at)))) {
            let time: &mut i64 = times.entry(pace.stage).or_insert(pace.time);
            *time = pace.time.min(*time);
        }
        Self(times)
    }

    /// Returns whether a source should take no records for now.
    pub(crate) fn holds_up(&self, pace: Pace) -> bool {
        self.0.get(&pace.stage).is_some_and(|slowest| pace.time > slowest + AHEAD_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn source_waits_only_for_one_of_its_stage_that_is_catching_up() {
        let waits_for = |stage, time, fetched_at| {
            let own = Pace { stage: 1, time: 5000, fetched_at: Some(900) };
            Slowest::of([own, Pace { stage, time, fetched_at }].into_iter(), 900).holds_up(own)
        };
        assert!(waits_for(1, 3999, Some(401)));
        assert!(!waits_for(1, 4000, Some(401)), "it is close");
        assert!(!waits_for(2, 3999, Some(401)), "it has another stage");
        assert!(!waits_for(1, 3999, Some(400)), "it has stalled");
        assert!(!waits_for(1, 3999, None), "it has read everything");
    }
}
