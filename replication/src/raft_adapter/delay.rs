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
    /// The leader's last entry, and the tick since which the leader has it. That entry is timed next.
    newest: (u64, u64),
    /// Ticks that the last acknowledgement took, or that the awaited one has taken so far if that is more.
    pub(super) ticks: u64,
    pub(super) is_late: bool,
}

impl Delay {
    /// Returns the state at the tick `now`, at which the follower has acknowledged `matched` of `last` entries.
    #[must_use]
    pub(super) fn at(self, now: u64, term: u64, matched: u64, last: u64) -> Self {
        let is_behind = matched < last;
        let has_grown = self.term != term || self.newest.0 != last;
        let newest = if has_grown { (last, now) } else { self.newest };
        let next = Self { term, timed: is_behind.then_some(newest), newest, ticks: 0, is_late: false };
        if self.term != term {
            return next;
        }
        let Some((index, since)) = self.timed else {
            // An entry that was appended and acknowledged between two ticks took no measurable time.
            return Self { ticks: if matched > self.newest.0 { 0 } else { self.ticks }, ..next };
        };
        let waited = now.saturating_sub(since);
        if matched < index {
            Self { newest, ticks: self.ticks.max(waited), is_late: self.is_late || waited > DELAY_TICKS_MAX, ..self }
        } else {
            Self { ticks: waited, is_late: is_behind && self.is_late && waited > RETURN_TICKS_MAX, ..next }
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
    fn slow_acknowledgement_is_remembered_until_the_next_one() {
        let waiting = Delay::default().at(0, 1, 6, 7).at(12, 1, 6, 7);
        let idle = waiting.at(30, 1, 7, 7).at(500, 1, 7, 7);
        assert_eq!((waiting.ticks, idle.ticks), (12, 30));
        assert_eq!(idle.at(503, 1, 7, 8).ticks, 30);
        assert_eq!(idle.at(503, 1, 8, 8).ticks, 0);
    }

    #[test]
    fn entry_behind_the_timed_one_counts_from_its_append() {
        let second_appended = Delay::default().at(0, 1, 6, 7).at(3, 1, 6, 8);
        assert_eq!(second_appended.at(30, 1, 7, 8).at(33, 1, 8, 8).ticks, 30);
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
