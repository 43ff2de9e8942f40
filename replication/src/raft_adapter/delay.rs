//! [`Delay`]: measures how long a follower takes to acknowledge the leader's entries.
//!
//! The leader times one entry at a time: its last one, until the follower has it. That costs nothing for each append.

/// Ticks within which a follower must acknowledge an entry to stay in sync.
const DELAY_TICKS_MAX: u64 = 100;
/// Ticks within which a late follower must acknowledge an entry to be in sync again. The distance from
/// [`DELAY_TICKS_MAX`] keeps a follower near that limit from changing back and forth.
const RETURN_TICKS_MAX: u64 = DELAY_TICKS_MAX / 2;

/// Whether a follower acknowledges entries in time.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Delay {
    /// Term of the leadership to which the other fields belong.
    term: u64,
    /// Index of the entry that is being timed, and the tick since which the leader has it.
    timed: Option<(u64, u64)>,
    pub(super) is_late: bool,
}

impl Delay {
    /// Returns the state at the tick `now`, at which the follower has acknowledged `matched` of `last` entries.
    #[must_use]
    pub(super) fn at(self, now: u64, term: u64, matched: u64, last: u64) -> Self {
        if matched >= last {
            return Self::default();
        }
        let next = Self { term, timed: Some((last, now)), is_late: false };
        let Some((index, since)) = self.timed.filter(|_| self.term == term) else { return next };
        let waited = now.saturating_sub(since);
        if matched < index {
            Self { is_late: self.is_late || waited > DELAY_TICKS_MAX, ..self }
        } else {
            Self { is_late: self.is_late && waited > RETURN_TICKS_MAX, ..next }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Appends an entry at each tick. Returns the ticks at which a follower becomes late or in sync again.
    fn changes(matched_at: impl Fn(u64) -> u64) -> Vec<u64> {
        let mut delay = Delay::default();
        let has_changed = |now: &u64| {
            let was_late = delay.is_late;
            delay = delay.at(*now, 1, matched_at(*now), *now);
            delay.is_late != was_late
        };
        (1..2_000).filter(has_changed).collect()
    }

    #[test]
    fn follower_is_late_after_ten_seconds_and_does_not_flap() {
        let behind = |ticks: u64| move |now: u64| now.saturating_sub(ticks);
        assert_eq!(changes(behind(1)), [0; 0], "a busy follower never has the last entry");
        assert_eq!(changes(behind(90)), [0; 0]);
        assert_eq!(changes(behind(110)), [102]);
        assert_eq!(changes(|now| now.min(500)), [602], "its disk hangs");
        assert_eq!(changes(|now| if now < 500 { 0 } else { now - 90 }), [102], "it stays near the limit");
        assert_eq!(changes(|now| if now < 500 { 0 } else { now - 1 }), [102, 501]);
    }

    #[test]
    fn idle_time_and_earlier_terms_do_not_count() {
        let timing = Delay::default().at(0, 1, 6, 7);
        assert!(timing.at(9_000, 1, 6, 7).is_late);
        assert!(!timing.at(9_000, 1, 7, 8).is_late, "the first write after a pause");
        assert!(!timing.at(9_000, 2, 0, 8).is_late);
        assert!(!timing.at(9_000, 1, 6, 7).at(9_001, 1, 7, 7).is_late, "it has everything");
    }
}
