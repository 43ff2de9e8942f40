//! Decides whether two replicas have the same records, and which of several is wrong. It knows no files and no clock.
//!
//! Replicas compact at different times, so one may have a record that the other lacks. The one that has it must then
//! have a later record of that key too:
//!
//! ```text
//!   offsets   0    1    2    3    4
//!   own       a=1  b=1  c=1  a=2  b=2     a=1 and b=1 are explained by a=2 and b=2
//!   other     .    .    .    a=2  b=2     nothing explains c=1: the replicas differ at offset 2
//! ```
//!
//! In doubt, nothing counts as a difference. See `docs/internals/copying.md`.

use std::ops::Range;

use flowstone_protocol::Offset;
use flowstone_storage::injected_bugs::{Bug, is_injected};
use flowstone_storage::{Fingerprint, Fingerprints, LogState, RecordKind};
use foldhash::HashMap;

/// Maximum number of records of one replica that wait for their explanation. Further ones count as explained.
const UNEXPLAINED_MAX: usize = 200_000;

/// The first place at which another replica differs from this one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Difference {
    pub(crate) offset: Offset,
    /// Content of the other replica's record; `None` if it has none.
    theirs: Option<u64>,
}

/// Result of one step of a [`Comparison`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Progress {
    /// More offsets must be compared.
    Advanced,
    /// One replica has not applied an entry yet that the other has. The step must be repeated later.
    Stalled,
    /// The replicas are equal up to the comparison's end.
    Equal,
    Differs(Difference),
}

/// The comparison of this replica with one other, from low offsets to high ones.
#[derive(Debug)]
pub(crate) struct Comparison {
    /// The offsets that are left.
    wanted: Range<Offset>,
    /// Offset by which all unexplained records must have their explanation.
    explained_by: Offset,
    own: Side,
    other: Side,
}

#[derive(Debug, Default)]
struct Side {
    /// The state of the log in the previous step.
    log: LogState,
    /// By the hash of their key, the records that only this replica has, and of whose key it has had none since.
    unexplained: HashMap<u64, Fingerprint>,
}

impl Side {
    /// Forgets the unexplained records if the log may have lost them since, together with their explanations.
    fn follow(&mut self, log: LogState) {
        if (log.cleaned_files, log.erasures_at) != (self.log.cleaned_files, self.log.erasures_at) {
            self.unexplained.clear();
        }
        self.log = log;
    }

    /// Notes that the replica has `record`, which explains an earlier one of its key.
    fn has(&mut self, record: &Fingerprint) {
        if let RecordKind::Value(key) | RecordKind::Tombstone(key) = record.kind {
            self.unexplained.remove(&key);
        }
    }

    /// Notes that only this replica has `record`. Returns whether `lacking`, the other log, may have removed it.
    fn has_alone(&mut self, record: &Fingerprint, lacking: LogState) -> bool {
        self.has(record);
        match record.kind {
            RecordKind::Keyless | RecordKind::Erased => return false,
            RecordKind::Value(key) if self.unexplained.len() < UNEXPLAINED_MAX => {
                self.unexplained.insert(key, *record);
            }
            RecordKind::Value(_) | RecordKind::Tombstone(_) | RecordKind::Transient => {}
        }
        lacking.is_cleaned
    }
}

impl Comparison {
    pub(crate) fn of(offsets: Range<Offset>) -> Self {
        Self { wanted: offsets, explained_by: Offset::ZERO, own: Side::default(), other: Side::default() }
    }

    /// Returns the offsets that are left. Their end moves up while records are unexplained.
    pub(crate) fn wanted(&self) -> Range<Offset> {
        let end = if self.has_unexplained() { self.wanted.end.max(self.explained_by) } else { self.wanted.end };
        self.wanted.start..end
    }

    /// Returns whether the next step needs the records' fingerprints even if both replicas have the same batches.
    pub(crate) fn has_unexplained(&self) -> bool {
        !self.own.unexplained.is_empty() || !self.other.unexplained.is_empty()
    }

    /// Compares the offsets that both excerpts cover. If `other` has no records, it has those of `own`.
    pub(crate) fn step(&mut self, own: &Fingerprints, other: &Fingerprints) -> Progress {
        let start = own.offsets.start.max(other.offsets.start);
        let end = own.offsets.end.min(other.offsets.end).max(start);
        if own.log.erasures_at != other.log.erasures_at || end <= self.wanted.start {
            return Progress::Stalled;
        }
        self.own.follow(own.log);
        self.other.follow(other.log);
        if start > self.wanted.start {
            // One replica has deleted or offloaded the offsets in between, which may have had explanations.
            self.own.unexplained.clear();
            self.other.unexplained.clear();
        }
        let own_records = own.records.as_deref().unwrap_or_default();
        let other_records = other.records.as_deref().unwrap_or(own_records);
        if let Some(difference) = self.compare(own_records, other_records, start..end) {
            return Progress::Differs(difference);
        }
        self.wanted.start = end;
        if !self.wanted().is_empty() {
            return Progress::Advanced;
        }
        let own = self.own.unexplained.values().map(|it| Difference { offset: it.offset, theirs: None });
        let other =
            self.other.unexplained.values().map(|it| Difference { offset: it.offset, theirs: Some(it.content) });
        own.chain(other).min_by_key(|it| it.offset).map_or(Progress::Equal, Progress::Differs)
    }

    fn compare(&mut self, own: &[Fingerprint], other: &[Fingerprint], offsets: Range<Offset>) -> Option<Difference> {
        let mut own = own.iter().filter(|it| offsets.contains(&it.offset)).peekable();
        let mut other = other.iter().filter(|it| offsets.contains(&it.offset)).peekable();
        loop {
            let offset = own.peek().into_iter().chain(other.peek()).map(|it| it.offset).min()?;
            let (ours, theirs) = (own.next_if(|it| it.offset == offset), other.next_if(|it| it.offset == offset));
            let is_legitimate = match (ours, theirs) {
                (Some(ours), Some(theirs)) => {
                    self.own.has(ours);
                    self.other.has(theirs);
                    ours.content == theirs.content
                }
                (Some(ours), None) => self.own.has_alone(ours, self.other.log),
                (None, Some(theirs)) => self.other.has_alone(theirs, self.own.log),
                (None, None) => unreachable!("one of them has the lowest offset"),
            };
            if !is_legitimate {
                return Some(Difference { offset, theirs: theirs.map(|it| it.content) });
            }
            if ours.is_none() || theirs.is_none() {
                // A log that was copied may have been compacted by a replica that was further than itself.
                self.explained_by = self.explained_by.max(self.own.log.stable_end).max(self.other.log.stable_end);
            }
        }
    }
}

/// What the comparison with one other voter has found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Finding {
    /// The replicas are equal below this offset.
    EqualTo(Offset),
    /// The other voter differs. `is_disputed` says that it has itself found no majority for its records.
    Differs { difference: Difference, is_disputed: bool },
    /// The other voter has not answered, or is behind.
    Unknown,
}

/// What a replica concludes from its findings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// A majority of the voters has this replica's records below this offset.
    ConfirmedTo(Offset),
    /// A majority of the voters agrees on something else at this offset.
    Outvoted(Offset),
    /// Another voter differs at this offset, and no majority says who is right.
    Disputed(Offset),
    Unknown,
}

/// A replica's place in its group.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Standing {
    pub(crate) voters: usize,
    pub(crate) is_voter: bool,
    /// Whether the replica was disputed before it made the findings.
    pub(crate) was_disputed: bool,
}

impl Standing {
    /// Judges the `findings` about the offsets below `end`.
    ///
    /// Two replicas that are wrong at different offsets must not both give up, since the group would lose its majority.
    /// So a replica first shows that it is disputed, then asks again, and is outvoted only by undisputed ones.
    pub(crate) fn verdict(self, findings: &[Finding], end: Offset) -> Verdict {
        let (majority, is_rash) = (self.voters / 2 + 1, is_injected(Bug::OutvoteWithoutMajority));
        let (mut equal, mut equal_to) = (usize::from(self.is_voter), end);
        let (mut first, mut against) = (None, Vec::new());
        for finding in findings {
            match *finding {
                Finding::EqualTo(to) => (equal, equal_to) = (equal + 1, equal_to.min(to)),
                Finding::Differs { difference, is_disputed } => {
                    first = Some(difference.offset.min(first.unwrap_or(difference.offset)));
                    against.extend((!is_disputed || is_rash).then_some(difference));
                }
                Finding::Unknown => {}
            }
        }
        if equal >= majority {
            return Verdict::ConfirmedTo(equal_to);
        }
        let needed = if is_rash { 1 } else { majority };
        let agreed = against.iter().find(|it| against.iter().filter(|other| other == it).count() >= needed);
        match agreed {
            Some(difference) if self.was_disputed => Verdict::Outvoted(difference.offset),
            _ => first.map_or(Verdict::Unknown, Verdict::Disputed),
        }
    }
}

#[cfg(test)]
mod tests {
    use flowstone_protocol::RaftIndex;

    use super::*;

    /// Returns the offsets from `from` on of a log with one word for each: a key and a digit as its value, a key and `-`
    /// for a tombstone, `.` for no record, `t` for a transient one, `n` for one without a key, and `e` for an erased one.
    fn excerpt(log: &str, is_cleaned: bool, from: i64, count: i64) -> Fingerprints {
        let words: Vec<&str> = log.split(' ').collect();
        let stable_end = Offset::new(words.len() as i64);
        let offsets = Offset::new(from)..Offset::new(from + count).min(stable_end).max(Offset::new(from));
        let record = |offset: i64| {
            let word = words[offset as usize].as_bytes();
            let kind = match word {
                b"." => return None,
                b"t" => RecordKind::Transient,
                b"n" => RecordKind::Keyless,
                b"e" => RecordKind::Erased,
                [key, b'-'] => RecordKind::Tombstone((*key).into()),
                _ => RecordKind::Value(word[0].into()),
            };
            let content = word.iter().fold(0, |content, byte| (content << 8) | u64::from(*byte));
            Some(Fingerprint { offset: Offset::new(offset), content, kind })
        };
        let records = (offsets.start.get()..offsets.end.get()).filter_map(record).collect();
        Fingerprints {
            offsets,
            log: LogState { is_cleaned, stable_end, ..LogState::default() },
            records: Some(records),
        }
    }

    fn up_to(end: i64) -> Comparison {
        Comparison::of(Offset::ZERO..Offset::new(end))
    }

    /// Compares two logs in steps of different sizes, and returns the offset at which they differ.
    fn first_difference(own: (&str, bool), other: (&str, bool)) -> Option<i64> {
        let mut comparison = up_to(own.0.split(' ').count() as i64);
        loop {
            let from = comparison.wanted().start.get();
            match comparison.step(&excerpt(own.0, own.1, from, 3), &excerpt(other.0, other.1, from, 2)) {
                Progress::Advanced => {}
                Progress::Stalled => panic!("both logs have offset {from}"),
                Progress::Equal => return None,
                Progress::Differs(difference) => return Some(difference.offset.get()),
            }
        }
    }

    #[test]
    fn only_what_compaction_cannot_explain_is_a_difference() {
        for (whole, thinned, is_cleaned, expected) in [
            ("a1 b1 n t", "a1 b1 n t", false, None),
            ("a1 b1 c1", "a1 b1 c2", false, Some(2)),
            ("a1 b1 a2", ". b1 a2", false, Some(0)),
            ("a1 b1 a2 t a3", ". b1 . . a3", true, None),
            ("a1 b1 c1 a-", ". b1 c1 .", true, None),
            ("a1 b1 a2", "a9 b1 a2", true, Some(0)),
            // The last record of a key is missing.
            ("a1 b1 c1 a2 b2", ". . . a2 b2", true, Some(2)),
            // A deleted key is back.
            ("a1 b1 .", ". b1 a-", true, Some(0)),
            ("a1 n a2", ". . a2", true, Some(1)),
            // An erased record is left.
            ("e b1 a-", ". b1 a-", true, Some(0)),
        ] {
            assert_eq!(first_difference((whole, true), (thinned, is_cleaned)), expected, "{whole} / {thinned}");
            assert_eq!(first_difference((thinned, is_cleaned), (whole, true)), expected, "{thinned} / {whole}");
        }
    }

    #[test]
    fn explanation_is_awaited_beyond_the_end() {
        let (mut comparison, other) = (up_to(2), ". b1 a2");
        assert_eq!(comparison.step(&excerpt("a1 b1", false, 0, 9), &excerpt(other, true, 0, 9)), Progress::Advanced);
        let rest = excerpt(other, true, 2, 9);
        assert_eq!(comparison.step(&excerpt("a1 b1", false, 2, 9), &rest), Progress::Stalled);
        assert_eq!(comparison.step(&excerpt("a1 b1 a2", false, 2, 9), &rest), Progress::Equal);
    }

    #[test]
    fn record_needs_no_explanation_after_a_compaction_an_erasure_or_a_trim() {
        let unchanged: fn(&mut Fingerprints) = |_| {};
        let compacted: fn(&mut Fingerprints) = |it| it.log.cleaned_files = 1;
        let erased: fn(&mut Fingerprints) = |it| it.log.erasures_at = RaftIndex::new(9);
        let trimmed: fn(&mut Fingerprints) = |it| it.offsets.start = Offset::new(3);
        for (change, is_equal) in [(unchanged, false), (compacted, true), (erased, true), (trimmed, true)] {
            let (mut comparison, thinned) = (up_to(4), ". b1 . c1");
            comparison.step(&excerpt("a1 b1 a- c1", true, 0, 2), &excerpt(thinned, true, 0, 2));
            let mut rest = excerpt(thinned, true, 2, 2);
            change(&mut rest);
            assert_eq!(comparison.step(&rest, &rest) == Progress::Equal, is_equal, "{rest:?}");
        }
    }

    #[test]
    fn erasure_that_one_replica_has_not_applied_stalls() {
        let mut erased = excerpt(". a-", true, 0, 2);
        erased.log.erasures_at = RaftIndex::new(9);
        assert_eq!(up_to(2).step(&excerpt("n a-", false, 0, 2), &erased), Progress::Stalled);
    }

    #[test]
    fn only_an_agreeing_and_undisputed_majority_outvotes() {
        let (at, end) = (Offset::new(3), Offset::new(9));
        let differs =
            |theirs, is_disputed| Finding::Differs { difference: Difference { offset: at, theirs }, is_disputed };
        let (one, another, doubtful) = (differs(Some(1), false), differs(None, false), differs(Some(1), true));
        let equal = Finding::EqualTo(Offset::new(5));
        for (voters, was_disputed, findings, expected) in [
            (1, false, vec![], Verdict::ConfirmedTo(end)),
            (3, false, vec![], Verdict::Unknown),
            (3, true, vec![one, equal], Verdict::ConfirmedTo(Offset::new(5))),
            (3, false, vec![one, one], Verdict::Disputed(at)),
            (3, true, vec![one, one], Verdict::Outvoted(at)),
            (3, true, vec![one, another], Verdict::Disputed(at)),
            (3, true, vec![one, doubtful], Verdict::Disputed(at)),
            (3, true, vec![one, Finding::Unknown], Verdict::Disputed(at)),
            (2, true, vec![one], Verdict::Disputed(at)),
            (4, true, vec![one, one, equal], Verdict::Disputed(at)),
        ] {
            let standing = Standing { voters, is_voter: true, was_disputed };
            assert_eq!(standing.verdict(&findings, end), expected, "{standing:?}: {findings:?}");
        }
    }
}
