//! Compares the checksums of two logs, range by range. It is pure.
//!
//! Each cluster compacts at its own time. So a compacted log may lack a record if it has a later one of that key, and a
//! tombstone if it has no value of that key:
//!
//! ```text
//!   A   | k=1 | k=2 |        | k=1 | k deleted |        | k=1 | k deleted |        | k=1 | k=2 |
//!   B   |     | k=2 |        |     |           |        | k=1 |           |        | k=1 |     |
//!        equal                equal                      different                  different
//! ```

use std::collections::{BTreeSet, HashMap};
use std::ops::{Range, RangeInclusive};

use super::checksum::Sum;
use crate::report::{Found, SIDES, counted};

pub(super) struct Merge<'a> {
    is_compacted: [Option<bool>; 2],
    /// The erasures that both sides have: the mark of each key, and the offset below which it is erased.
    erased: &'a BTreeSet<(u32, i64)>,
    /// The hashes of the keys that this pass decides. The range is halved whenever `lacked` is full.
    keys: RangeInclusive<u64>,
    keys_max: usize,
    /// The keys whose latest record so far is missing in a compacted log.
    lacked: HashMap<u64, Lacked>,
    /// Number of offsets at which both sides have a record.
    pub(super) records: u64,
    unequal: Tally,
    /// For each side, the records that it lacks without a reason.
    missing: [Tally; 2],
    /// The first offset that B has deleted before it was read, while A still had it.
    deleted: Option<i64>,
}

/// One of the two logs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Which {
    A,
    B,
}

impl Which {
    pub(super) const BOTH: [Self; 2] = [Self::A, Self::B];

    /// Returns its place in a pair of values.
    fn index(self) -> usize {
        self as usize
    }
}

/// A key's record that only one side has.
struct Lacked {
    offset: i64,
    /// The side that lacks the record.
    side: Which,
    is_tombstone: bool,
    /// Whether compaction can have removed it, by that side's records so far.
    is_explained: bool,
}

/// A number of records, with the lowest and the highest of their offsets. These mean nothing while there is none.
#[derive(Default)]
struct Tally {
    count: u64,
    first: i64,
    last: i64,
}

impl<'a> Merge<'a> {
    pub(super) fn new(is_compacted: [Option<bool>; 2], erased: &'a BTreeSet<(u32, i64)>, keys_max: usize) -> Self {
        Self {
            is_compacted,
            erased,
            keys: 0..=u64::MAX,
            keys_max,
            lacked: HashMap::new(),
            records: 0,
            unequal: Tally::default(),
            missing: Default::default(),
            deleted: None,
        }
    }

    pub(super) fn needs_keys(&self) -> bool {
        self.is_compacted.contains(&Some(true)) || !self.erased.is_empty()
    }

    pub(super) fn is_first_pass(&self) -> bool {
        *self.keys.start() == 0
    }

    /// Compares all records that the sides have in one range of offsets. Ranges come in ascending order.
    pub(super) fn range(&mut self, [mut a, mut b]: [&[Sum]; 2]) {
        loop {
            match (a, b) {
                ([], []) => return,
                ([of_a, rest_a @ ..], [of_b, rest_b @ ..]) if of_a.offset == of_b.offset => {
                    self.both(of_a, of_b);
                    a = rest_a;
                    b = rest_b;
                }
                _ if b.is_empty() || a.first().is_some_and(|of_a| of_a.offset < b[0].offset) => {
                    self.lacks(Which::B, &a[0]);
                    a = &a[1..];
                }
                _ => {
                    self.lacks(Which::A, &b[0]);
                    b = &b[1..];
                }
            }
        }
    }

    /// Handles retention that has overtaken the reading. Of the skipped offsets, A still has `kept`.
    pub(super) fn skip(&mut self, kept: Range<i64>) {
        // The records that would explain these may be among the skipped ones.
        self.lacked.clear();
        self.deleted = self.deleted.or((!kept.is_empty()).then_some(kept.start));
    }

    fn both(&mut self, a: &Sum, b: &Sum) {
        if self.is_first_pass() {
            self.records += 1;
            if a.content != b.content {
                self.unequal.add(a.offset);
            }
        }
        if let Some(key) = a.key.filter(|_| !self.lacked.is_empty()) {
            self.lacked.remove(&key);
        }
    }

    /// Handles a record that the other side has, and `side` does not.
    fn lacks(&mut self, side: Which, record: &Sum) {
        let is_compacted = self.is_compacted[side.index()] == Some(true);
        match record.key {
            Some(key) if self.is_erased(key, record.offset) => {}
            Some(key) if is_compacted => self.await_explanation(side, key, record),
            // Later passes read the same records again, only for other keys.
            _ if self.is_first_pass() => self.missing[side.index()].add(record.offset),
            _ => {}
        }
    }

    /// Returns whether both sides have an erasure of `key` that covers `offset`.
    fn is_erased(&self, key: u64, offset: i64) -> bool {
        // Erasures are listed by the low half of the key's hash.
        let mark = key as u32;
        self.erased.range((mark, offset)..=(mark, i64::MAX)).any(|&(_, end)| end > offset)
    }

    /// Remembers a record that `side` may have compacted away, until that side's other records of `key` are known.
    fn await_explanation(&mut self, side: Which, key: u64, record: &Sum) {
        if self.keys.contains(&key) {
            let Sum { offset, is_tombstone, .. } = *record;
            // A tombstone may be gone unless a value of its key turns up.
            self.lacked.insert(key, Lacked { offset, side, is_tombstone, is_explained: is_tombstone });
        }
        self.leave_keys_to_later_passes();
    }

    /// Bounds the memory: halves the range of this pass's keys until the rest fit. The next pass begins behind it.
    fn leave_keys_to_later_passes(&mut self) {
        while self.lacked.len() > self.keys_max {
            let first = *self.keys.start();
            self.keys = first..=first.midpoint(*self.keys.end());
            self.lacked = self.lacked.drain().filter(|(key, _)| self.keys.contains(key)).collect();
        }
    }

    /// Returns the offset from which [`Self::searched`] must see the records of `side`; `None` if it need not.
    pub(super) fn search_from(&self, side: Which, walked_to: i64) -> Option<i64> {
        let lacked = self.lacked.values().filter(|lacked| lacked.side == side);
        lacked.map(|lacked| if lacked.is_tombstone { 0 } else { walked_to }).min()
    }

    /// Takes records of `side`, in ascending order, after all ranges of a pass.
    pub(super) fn searched(&mut self, side: Which, records: &[Sum]) {
        for record in records {
            let lacked = record.key.and_then(|key| self.lacked.get_mut(&key));
            if let Some(lacked) = lacked.filter(|lacked| lacked.side == side) {
                lacked.is_explained = record.offset > lacked.offset || (lacked.is_tombstone && record.is_tombstone);
            }
        }
    }

    /// Ends a pass, and returns whether another one is needed for further keys.
    pub(super) fn end_pass(&mut self) -> bool {
        for (_, lacked) in self.lacked.drain().filter(|(_, lacked)| !lacked.is_explained) {
            self.missing[lacked.side.index()].add(lacked.offset);
        }
        let Some(next) = self.keys.end().checked_add(1) else { return false };
        self.keys = next..=next.saturating_add(self.keys.end() - self.keys.start());
        true
    }

    pub(super) fn found(&self) -> Vec<Found> {
        let mut found = Vec::new();
        found.extend(self.unequal.text().map(|records| Found::Different(format!("other content in {records}"))));
        for ((side, missing), is_compacted) in SIDES.into_iter().zip(&self.missing).zip(self.is_compacted) {
            found.extend(missing.text().map(|records| match is_compacted {
                Some(_) => Found::Different(format!("{side} lacks {records}")),
                None => Found::Unknown(format!("{side} lacks {records}, and it is unknown whether it compacts them")),
            }));
        }
        found.extend(self.deleted.map(|at| Found::Unknown(format!("B has deleted offset {at} before it was read"))));
        found
    }
}

impl Tally {
    fn add(&mut self, offset: i64) {
        let is_first = self.count == 0;
        self.first = if is_first { offset } else { self.first.min(offset) };
        self.last = if is_first { offset } else { self.last.max(offset) };
        self.count += 1;
    }

    fn text(&self) -> Option<String> {
        let Self { count, first, last } = *self;
        match count {
            0 => None,
            1 => Some(format!("the record at offset {first}")),
            _ => Some(format!("{} from offset {first} to {last}", counted(count, "record"))),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    fn merged(logs: [&[Sum]; 2], end: i64, mut merge: Merge<'_>) -> Vec<Found> {
        loop {
            merge.range(logs.map(|log| &log[..log.partition_point(|record| record.offset < end)]));
            assert!(merge.lacked.len() <= merge.keys_max);
            for (side, log) in Which::BOTH.into_iter().zip(logs) {
                let from = merge.search_from(side, end).unwrap_or(i64::MAX);
                merge.searched(side, &log[log.partition_point(|record| record.offset < from)..]);
            }
            if !merge.end_pass() {
                return merge.found();
            }
        }
    }

    #[test]
    fn compacted_logs_are_equal_exactly_if_their_keys_have_the_same_values() {
        let mut verdicts = [0, 0];
        for seed in 0..1000 {
            let mut random = StdRng::seed_from_u64(seed);
            let whole = Vec::from_iter((0..20).map(|offset| {
                let key = Some(random.random_range(0..4u64) << 62);
                Sum { offset, content: 0, key, is_tombstone: random.random_bool(0.4) }
            }));
            let [a, b] =
                [0.9, 0.7].map(|kept| Vec::from_iter(whole.iter().copied().filter(|_| random.random_bool(kept))));
            let values = |log: &[Sum]| {
                let last = BTreeMap::from_iter(log.iter().map(|record| (record.key, *record)));
                Vec::from_iter(last.into_values().filter(|record| !record.is_tombstone))
            };
            let [few, many] =
                [1, 9].map(|max| merged([&a, &b], 20, Merge::new([Some(true); 2], &BTreeSet::new(), max)));
            assert_eq!((many.is_empty(), &few), (values(&a) == values(&b), &many), "seed {seed}");
            verdicts[usize::from(many.is_empty())] += 1;
        }
        assert!(verdicts.iter().all(|count| *count > 100), "{verdicts:?}");
    }

    #[test]
    fn missing_record_needs_compaction_or_an_erasure_as_its_reason() {
        let at = |offset| [Sum { offset, content: 0, key: Some(7), is_tombstone: false }];
        let found =
            |is_compacted, erasure| merged([&at(5), &at(0)], 1, Merge::new([is_compacted; 2], &[erasure].into(), 9));
        assert_eq!(found(Some(true), (8, 1)), [], "A has a later record, which B has yet to get");
        assert_eq!(found(Some(false), (7, 1)), []);
        for erasure in [(7, 0), (8, 1)] {
            assert_eq!(found(Some(false), erasure), [Found::Different("A lacks the record at offset 0".into())]);
        }
        assert!(matches!(found(None, (8, 1))[..], [Found::Unknown(_)]));
    }
}
