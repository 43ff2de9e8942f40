//! [`RecentKeys`]: hashes of the keys in a leader's newest batches, which the key index may not have read yet.
//!
//! ```text
//!   log      | ........ | a b | c | a | d |       a condition on key `c`, evaluated with the index at
//!                       ^     ^   ^       ^         1: refused, `c` has a newer record
//!              known_from     1   2       end       2: admitted
//! ```
//! A condition from before `known_from` is refused too. A refusal only makes the caller wait for its index, so neither a
//! collision of hashes nor forgetting too early can give a wrong result.

use std::collections::VecDeque;
use std::ops::Range;

use flowstone_protocol::{Offset, Timestamp};
use flowstone_storage::injected_bugs::{Bug, is_injected};

/// Maximum number of hashes. Beyond it, the oldest batches are forgotten.
const HASHES_MAX: usize = 1 << 18;
/// Time for which hashes are kept after their records have become stable, in milliseconds. The index reads them then.
const KEPT_MS: u64 = 1_000;
/// The same time after a condition has come too late. Otherwise an index that lags could starve all conditions.
const KEPT_LONGER_MS: u64 = 10_000;

/// Hashes of the keys in the leader's newest batches. Takes no memory unless batches come with hashes.
#[derive(Debug, Default)]
pub(crate) struct RecentKeys(Option<Box<Window>>);

#[derive(Debug)]
struct Window {
    /// Offset from which `hashes` has the keys of all records.
    known_from: Offset,
    hashes: VecDeque<u32>,
    /// For each batch: the offset after it, and the number of hashes that were added before it.
    batches: VecDeque<(Offset, u64)>,
    /// Number of hashes that were added so far.
    added: u64,
    /// Last stable offset at the time `noted_at`. The batches below it are forgotten `kept_ms` later.
    stable: Offset,
    noted_at: Timestamp,
    kept_ms: u64,
}

impl RecentKeys {
    pub(crate) fn is_in_use(&self) -> bool {
        self.0.is_some()
    }

    /// Forgets all keys. Called after a batch without hashes, and when leadership changes.
    pub(crate) fn clear(&mut self) {
        self.0 = None;
    }

    /// Adds the hashes of the newest batch, which has these offsets. `stable` is the last stable offset.
    pub(crate) fn add(&mut self, hashes: &[u32], offsets: Range<Offset>, stable: Offset, now: Timestamp) {
        let window = self.window(offsets.start, now);
        window.forget_stable(stable, now);
        if hashes.len() > HASHES_MAX {
            return window.forget_below(offsets.end);
        }
        while window.hashes.len() + hashes.len() > HASHES_MAX
            && let Some(&(oldest_end, _)) = window.batches.front()
        {
            window.forget_below(oldest_end);
        }
        window.batches.push_back((offsets.end, window.added));
        window.hashes.extend(hashes);
        window.added += hashes.len() as u64;
    }

    /// Returns whether it is certain that none of `hashes` has a record between `from` and the log's `end`.
    pub(crate) fn are_unchanged(&mut self, hashes: &[u32], from: Offset, end: Offset, now: Timestamp) -> bool {
        let window = self.window(end, now);
        if from < window.known_from {
            (window.noted_at, window.kept_ms) = (now, KEPT_LONGER_MS);
            return false;
        }
        let (newer, (front, back)) = (window.hashes_from(from), window.hashes.as_slices());
        let older = window.hashes.len() - newer;
        let (front, back) = (&front[older.min(front.len())..], &back[older.saturating_sub(front.len())..]);
        from <= end && !hashes.iter().any(|hash| front.contains(hash) || back.contains(hash))
    }

    /// Forgets the hashes that the index has had time to read, and frees the memory if none is left.
    pub(crate) fn expire(&mut self, stable: Offset, now: Timestamp) {
        self.0.take_if(|window| window.forget_stable(stable, now) && window.batches.is_empty());
    }

    /// Returns the window. A new one knows no key below `end`.
    fn window(&mut self, end: Offset, now: Timestamp) -> &mut Window {
        self.0.get_or_insert_with(|| {
            Box::new(Window {
                known_from: if is_injected(Bug::TrustRecentKeysAfterElection) { Offset::ZERO } else { end },
                hashes: VecDeque::new(),
                batches: VecDeque::new(),
                added: 0,
                stable: Offset::ZERO,
                noted_at: now,
                kept_ms: KEPT_MS,
            })
        })
    }
}

impl Window {
    /// Returns the number of hashes in the batches that end after `offset`.
    fn hashes_from(&self, offset: Offset) -> usize {
        let first = self.batches.partition_point(|(end, _)| *end <= offset);
        self.batches.get(first).map_or(0, |(_, before)| (self.added - before) as usize)
    }

    fn forget_below(&mut self, offset: Offset) {
        self.hashes.drain(..self.hashes.len() - self.hashes_from(offset));
        self.batches.drain(..self.batches.partition_point(|(end, _)| *end <= offset));
        self.known_from = self.known_from.max(offset);
    }

    /// Forgets the batches that have been stable for long enough. Returns false if it is too early for that.
    fn forget_stable(&mut self, stable: Offset, now: Timestamp) -> bool {
        // The clock may have been set back.
        let is_due = now.get().abs_diff(self.noted_at.get()) >= self.kept_ms;
        if is_due {
            self.forget_below(self.stable);
            (self.stable, self.noted_at, self.kept_ms) = (stable, now, KEPT_MS);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A log whose records are their keys' hashes.
    #[derive(Default)]
    struct Keys {
        recent: RecentKeys,
        end: i64,
        stable: i64,
        now: i64,
    }

    impl Keys {
        fn add(&mut self, hashes: &[u32]) {
            let offsets = Offset::new(self.end)..Offset::new(self.end + hashes.len() as i64);
            self.end = offsets.end.get();
            self.recent.add(hashes, offsets, Offset::new(self.stable), Timestamp::new(self.now));
        }

        fn admits(&mut self, hash: u32, from: i64) -> bool {
            self.recent.are_unchanged(&[hash], Offset::new(from), Offset::new(self.end), Timestamp::new(self.now))
        }

        fn pass(&mut self, ms: i64) {
            self.now += ms;
            self.recent.expire(Offset::new(self.stable), Timestamp::new(self.now));
        }
    }

    #[test]
    fn condition_is_admitted_only_without_a_newer_record_of_its_key() {
        let mut keys = Keys { end: 10, ..Keys::default() };
        assert!(!keys.admits(1, 9), "the keys of earlier leaders are unknown");
        assert!(keys.admits(1, 10));
        assert!(!keys.admits(1, 11), "the index is of another log");
        keys.add(&[1, 2]);
        keys.add(&[3]);
        assert_eq!([1, 2, 3, 4].map(|hash| keys.admits(hash, 10)), [false, false, false, true]);
        assert_eq!([1, 2, 3, 4].map(|hash| keys.admits(hash, 12)), [true, true, false, true]);
    }

    #[test]
    fn overflow_forgets_the_oldest_batches_and_refuses_conditions_from_there() {
        let mut keys = Keys::default();
        let quarter = HASHES_MAX / 4;
        for hash in 0..7 {
            keys.add(&vec![hash; quarter]);
        }
        let from = |batch: usize| (batch * quarter) as i64;
        assert!(!keys.admits(9, from(2)));
        assert_eq!([2, 3, 6, 9].map(|hash| keys.admits(hash, from(3))), [true, false, false, true]);
        assert_eq!([4, 5, 6].map(|hash| keys.admits(hash, from(5))), [true, false, false]);
        keys.add(&vec![7; HASHES_MAX + 1]);
        assert!(!keys.admits(9, from(7)));
        assert!(keys.admits(7, keys.end));
    }

    #[test]
    fn hashes_are_kept_until_they_have_been_stable_for_a_while() {
        let mut keys = Keys::default();
        keys.add(&[1]);
        keys.add(&[2]);
        keys.stable = 1;
        keys.pass(1_000);
        assert!(keys.admits(3, 0));
        keys.pass(1_000);
        assert!(keys.admits(3, 1), "a transaction is open");
        assert!(!keys.admits(3, 0));
        // That condition came too late, so the next ones get more time.
        keys.stable = 2;
        (0..9).for_each(|_| keys.pass(1_000));
        assert!(keys.admits(3, 1));
        (0..2).for_each(|_| keys.pass(1_000));
        assert!(!keys.recent.is_in_use());
    }
}
