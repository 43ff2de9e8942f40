//! Decides which parts of a log are kept when it is opened. The functions here are pure: they map facts about the files
//! to decisions.
//!
//! Opening reads the files, collects these facts, and calls these functions. It changes files only if every decision
//! allows it, so a quarantined replica (one kept offline because of damage) is left unchanged. The functions document
//! their decisions as tables or rules, and the tests below have one case for each row or rule.
//!
//! `durable` is the index up to which this replica has acknowledged its entries. It is the maximum of the hard state's
//! flushed index and the index in the newest checkpoint's file name. The file name counts even if the checkpoint's
//! content is damaged, because the file is named only after the log is flushed up to that index. Nothing is truncated
//! up to `durable`. Above `durable`, an incomplete batch counts as never written.

pub(crate) mod open;
pub(crate) mod rename_replica;
mod sealed_ends;
mod unflushed;

use flowstone_protocol::{Offset, RaftIndex};

pub use self::unflushed::UnflushedLog;
use crate::checkpoint::Checkpoint;
use crate::segment::segment_name::SegmentName;

/// Entries that a replica has acknowledged. None of these entries may be missing when the log is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Answered {
    /// Raft index up to which the replica has flushed its log entries.
    pub flushed: RaftIndex,
    /// Whether the log must also contain the entries that were written but not flushed. True if the replica
    /// acknowledged unflushed entries and the operating system has not restarted since. In that case the entries are
    /// still in the page cache. Only the last write of a killed process can be incomplete.
    pub written: bool,
}

impl From<RaftIndex> for Answered {
    /// Creates an `Answered` for a replica that has acknowledged only flushed entries, up to the Raft index `flushed`.
    fn from(flushed: RaftIndex) -> Self {
        Self { flushed, written: false }
    }
}

/// A checkpoint file that was found in a replica's directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CheckpointFact {
    /// Raft index of the last entry that the checkpoint covers, according to the name of its file.
    pub applied: RaftIndex,
    /// Whether the file's checksum and content are valid.
    pub valid: bool,
}

/// Which checkpoint to open a log from, or why none is usable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CheckpointDecision {
    /// Open the log from a checkpoint. Holds the Raft index of the last entry that the checkpoint covers.
    Use(RaftIndex),
    /// Keep the replica offline because it has no valid checkpoint.
    QuarantineNone,
    /// Keep the replica offline because entries are missing between the newest valid checkpoint and the first segment.
    /// Holds the checkpoint's index.
    QuarantineGap(RaftIndex),
}

/// Chooses the checkpoint from which a log is opened. `found` lists the checkpoint files. `log_first` is the log's
/// first Raft index, or `None` if the log has no segments.
///
/// | valid checkpoints | first index of the log | decision |
/// |---|---|---|
/// | none | any | keep the replica offline |
/// | some | none, or at most the newest checkpoint's index + 1 | use the newest valid checkpoint |
/// | some | higher | keep the replica offline: entries are missing in between |
///
/// It does no harm if a checkpoint newer than the chosen one is damaged: replaying the log restores the same state.
pub fn decide_checkpoint(found: &[CheckpointFact], log_first: Option<RaftIndex>) -> CheckpointDecision {
    let newest = found.iter().filter(|fact| fact.valid).map(|fact| fact.applied).max();
    match (newest, log_first) {
        (None, _) => CheckpointDecision::QuarantineNone,
        (Some(applied), Some(first)) if first > applied.next() => CheckpointDecision::QuarantineGap(applied),
        (Some(applied), _) => CheckpointDecision::Use(applied),
    }
}

/// Returns whether to keep an older checkpoint as a fallback, in case the newest one gets damaged.
///
/// The older checkpoint is kept only if all of the following hold:
///
/// - It is valid.
/// - The log's first index is at most the checkpoint's index + 1, so no entries are missing in between.
/// - It has the same Raft members as the newest checkpoint. A replica that started from a fallback with outdated
///   members could begin an election among former members.
pub fn keeps_spare(older: CheckpointFact, same_members: bool, log_first: Option<RaftIndex>) -> bool {
    older.valid && same_members && log_first.is_some_and(|first| first <= older.applied.next())
}

/// Upper bounds on the number of trustworthy entries in a segment's index file. Log recovery trusts only as many
/// entries as the smallest bound allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IndexFacts {
    /// Number of entries in the segment's index file that precede the file's first invalid block.
    pub valid: usize,
    /// Number of this segment's log entries that are already covered by the checkpoint from which the log is being
    /// opened.
    pub applied: usize,
    /// Number of valid entries in the segment's index file that do not point past the end of the segment's log file.
    pub within_file: usize,
}

/// Returns how many entries of a segment's index file can be trusted when the log is opened. Recovery scans the segment
/// from the batch of the last trusted entry on.
///
/// - Index entries for batches after the checkpoint are not trusted, even if they are durable. These batches are
///   applied to the state machine again, and only the recovery scan checks their CRCs. Also, an index block may have
///   reached the disk while its unflushed batches did not.
/// - Index entries that point past the end of the log file are not trusted: the scan determines what is missing.
pub fn trusted_slots(facts: IndexFacts) -> usize {
    facts.valid.min(facts.applied).min(facts.within_file)
}

/// How the recovery scan of a segment ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WalkEnd {
    /// The scan reached the end of the file, or zeros that extend to the end.
    Clean,
    /// The recovery scan stopped before the end of the segment file, at bytes that are not a valid batch of this log.
    Bad,
}

/// Results of scanning one segment. Recovery uses them to keep the segment, truncate it, or take the replica offline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentFacts {
    /// Index of the last complete entry, in this segment or in an earlier one.
    pub last_valid: RaftIndex,
    /// Raft index up to which the replica has acknowledged log entries.
    pub durable: RaftIndex,
    /// Whether all written entries must still exist, even unflushed ones. True if the replica acknowledged unflushed
    /// entries and the machine has not restarted since.
    pub written: bool,
    /// Whether the recovery scan reached the end of the segment's data or stopped at invalid bytes.
    pub end: WalkEnd,
    /// Whether the next segment continues this one without a gap: it begins at the Raft index and the offset that
    /// follow the last valid entry. `None` if this is the last segment.
    pub next_continues: Option<bool>,
}

/// What to do with a segment when its log is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SegmentDecision {
    /// Keep the whole segment.
    Keep,
    /// Keep the valid part of the segment, truncate the rest and remove later segments. The replica has acknowledged
    /// none of the removed entries.
    Cut,
    /// Keep the replica offline because entries that it acknowledged are missing.
    Quarantine,
}

/// Decides what to do with a segment when its log is opened.
///
/// | where the segment's valid entries end | next segment | acknowledged entries missing | decision |
/// |---|---|---|---|
/// | where the next segment begins | exists | not checked | [`SegmentDecision::Keep`] |
/// | at the end of the file, or before trailing zeros | none | no | [`SegmentDecision::Keep`] |
/// | before invalid bytes | none | no | [`SegmentDecision::Cut`] |
/// | not where the next segment begins | exists | no | [`SegmentDecision::Cut`] |
/// | any case but the first row | either | yes | [`SegmentDecision::Quarantine`] |
///
/// If the replica also acknowledged unflushed entries (`written` is set), any gap between a segment and the next one
/// means that acknowledged entries are missing.
pub fn decide_segment(facts: SegmentFacts) -> SegmentDecision {
    let missing = facts.last_valid < facts.durable || facts.written && facts.next_continues == Some(false);
    match (facts.next_continues, facts.end) {
        (Some(true), _) => SegmentDecision::Keep,
        (None, WalkEnd::Clean) if !missing => SegmentDecision::Keep,
        (None, WalkEnd::Bad) | (Some(false), _) if !missing => SegmentDecision::Cut,
        _ => SegmentDecision::Quarantine,
    }
}

/// Returns the index in `segments` of the oldest segment that the log still needs. `log_start` and `applied` are the
/// log start offset and the last applied Raft index in the log's checkpoint. Earlier segments are leftovers of an
/// interrupted deletion.
pub fn first_needed(segments: &[SegmentName], log_start: Offset, applied: RaftIndex) -> usize {
    let covers = |segment: &SegmentName| segment.base_offset <= log_start && segment.first_index <= applied.next();
    segments.iter().rposition(covers).unwrap_or(0)
}

/// Returns the log start of a log that is opened from `checkpoint`, and whose segments begin at the offset `first`.
/// Returns `None` if the replica must stay offline.
///
/// | the segments begin | catalog | log start |
/// |---|---|---|
/// | at or below the log start | any | the checkpoint's |
/// | above it, at or below the catalog's end | needed | the checkpoint's: the segments in between were offloaded |
/// | anywhere else | none | `first`: retention has used a newer checkpoint that is damaged now |
/// | anywhere else | any other | none: with a higher log start, this replica would drop objects that the others keep |
pub fn decide_log_start(checkpoint: &Checkpoint, first: Offset) -> Option<Offset> {
    if first <= checkpoint.offloadable_to() {
        return Some(checkpoint.log_start);
    }
    (!checkpoint.catalog.is_in_use()).then_some(first)
}

/// Decides how to open a log that has no segments. `applied` is the last entry that the checkpoint covers. `durable` is
/// the last entry that was flushed and acknowledged.
///
/// Returns `Keep` if `durable <= applied`: the log starts an empty segment after the checkpoint. Otherwise entries are
/// missing, and the result is `Quarantine`: the replica stays offline.
pub fn decide_no_segments(applied: RaftIndex, durable: RaftIndex) -> SegmentDecision {
    if durable <= applied { SegmentDecision::Keep } else { SegmentDecision::Quarantine }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn index(index: u64) -> RaftIndex {
        RaftIndex::new(index)
    }

    #[test]
    fn newest_valid_checkpoint_without_gap_to_log_is_used() {
        use CheckpointDecision::{QuarantineGap, QuarantineNone, Use};
        #[track_caller]
        fn check(found: &[(u64, bool)], log_first: Option<u64>, expected: CheckpointDecision) {
            let found: Vec<_> =
                found.iter().map(|&(applied, valid)| CheckpointFact { applied: index(applied), valid }).collect();
            assert_eq!(decide_checkpoint(&found, log_first.map(index)), expected);
        }
        check(&[], None, QuarantineNone);
        check(&[], Some(2), QuarantineNone);
        check(&[(1, false), (9, false)], Some(2), QuarantineNone);
        check(&[(1, true)], None, Use(index(1)));
        check(&[(1, true)], Some(2), Use(index(1)));
        check(&[(9, true), (1, true)], Some(2), Use(index(9)));
        check(&[(1, true), (9, false)], Some(2), Use(index(1)));
        check(&[(1, true), (9, false)], Some(5), QuarantineGap(index(1)));
        check(&[(9, true)], Some(10), Use(index(9)));
        check(&[(9, true)], Some(11), QuarantineGap(index(9)));
    }

    #[test]
    fn spare_is_kept_if_valid_with_same_members_and_entries() {
        #[track_caller]
        fn check(applied: u64, valid: bool, same_members: bool, log_first: Option<u64>, expected: bool) {
            let older = CheckpointFact { applied: index(applied), valid };
            assert_eq!(keeps_spare(older, same_members, log_first.map(index)), expected);
        }
        check(9, true, true, Some(2), true);
        check(9, true, true, Some(10), true);
        check(9, true, true, Some(11), false); // retention took what it needs
        check(9, true, true, None, false);
        check(9, true, false, Some(2), false);
        check(9, false, true, Some(2), false);
    }

    #[test]
    fn slots_above_checkpoint_or_past_file_end_are_not_trusted() {
        #[track_caller]
        fn check(valid: usize, applied: usize, within_file: usize, expected: usize) {
            assert_eq!(trusted_slots(IndexFacts { valid, applied, within_file }), expected);
        }
        check(0, 500, 0, 0); // missing, or of another segment
        check(127, 500, 127, 127); // the active segment's: full blocks only
        check(254, 200, 254, 200); // the rest is replayed, or outran the flush
        check(254, 500, 100, 100); // the log is shorter than its index says
        check(254, 0, 254, 0);
    }

    #[test]
    fn segment_with_missing_durable_entries_is_quarantined() {
        use SegmentDecision::{Cut, Keep, Quarantine};
        use WalkEnd::{Bad, Clean};
        #[track_caller]
        fn check(last_valid: u64, durable: u64, end: WalkEnd, next: Option<bool>, expected: SegmentDecision) {
            let (last_valid, durable) = (index(last_valid), index(durable));
            let facts = SegmentFacts { last_valid, durable, written: false, end, next_continues: next };
            assert_eq!(decide_segment(facts), expected, "{facts:?}");
            // With `written`, only the end of the last segment may be truncated.
            let expected = if expected == Cut && next.is_some() { Quarantine } else { expected };
            assert_eq!(decide_segment(SegmentFacts { written: true, ..facts }), expected, "{facts:?}");
        }
        // The last segment.
        check(50, 50, Clean, None, Keep);
        check(50, 40, Clean, None, Keep);
        check(50, 50, Bad, None, Cut);
        check(50, 40, Bad, None, Cut);
        check(49, 50, Clean, None, Quarantine);
        check(49, 50, Bad, None, Quarantine);
        // A segment with another one after it.
        check(50, 90, Clean, Some(true), Keep);
        check(50, 90, Bad, Some(true), Keep); // garbage behind the last batch of a sealed segment
        check(50, 40, Clean, Some(false), Cut); // torn, a file lost, or one of another life, above the durable entries
        check(50, 50, Bad, Some(false), Cut);
        check(50, 51, Bad, Some(false), Quarantine);
        check(50, 90, Clean, Some(false), Quarantine);
    }

    #[test]
    fn segments_below_checkpoint_and_log_start_are_not_needed() {
        #[track_caller]
        fn check(segments: &[(i64, u64)], log_start: i64, applied: u64, expected: usize) {
            let segments: Vec<_> = segments
                .iter()
                .map(|&(offset, first)| SegmentName::of_raft(Offset::new(offset), index(first)))
                .collect();
            assert_eq!(first_needed(&segments, Offset::new(log_start), index(applied)), expected);
        }
        let segments = [(0, 2), (100, 50), (200, 90)];
        check(&[], 0, 1, 0);
        check(&segments, 0, 1, 0);
        check(&segments, 99, 95, 0);
        check(&segments, 100, 95, 1);
        check(&segments, 150, 95, 1);
        check(&segments, 200, 95, 2);
        check(&segments, 200, 89, 2);
        check(&segments, 200, 88, 1); // entry 89 is not in the checkpoint
        check(&segments, 900, 95, 2); // the last one stays
    }

    #[test]
    fn missing_log_with_durable_entries_is_quarantined() {
        assert_eq!(decide_no_segments(index(1), index(0)), SegmentDecision::Keep);
        assert_eq!(decide_no_segments(index(1), index(1)), SegmentDecision::Keep);
        assert_eq!(decide_no_segments(index(1), index(2)), SegmentDecision::Quarantine);
    }
}
