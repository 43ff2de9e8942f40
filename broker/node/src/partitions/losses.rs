//! Compares what a forced recovery would keep of different replicas, and puts it into words.

use std::cmp::Reverse;

use flowstone_coordination::metadata::skipped::lost_end;
use flowstone_protocol::lost::{LossCause, LostRange};
use flowstone_protocol::peer::ReplicaSurvey;
use flowstone_protocol::{BrokerId, Offset, Timestamp, pb};
use flowstone_replication::RECOVERED_TERMS;

/// Maximum number of gaps that the text names.
const NAMED_GAPS_MAX: usize = 5;

/// Returns whether the replica's directory has no log at all.
pub(crate) fn has_no_files(survey: &ReplicaSurvey) -> bool {
    survey.is_state_lost && survey.end_offset == 0
}

pub(crate) fn is_damaged(survey: &ReplicaSurvey) -> bool {
    survey.is_end_lost || survey.is_state_lost || survey.lost_offsets > 0 || !survey.set_aside.is_empty()
}

/// Returns the position in `surveys` of the replica that lacks the fewest offsets of the newest log. Among equals it is
/// the one with the newest last entry, then an undamaged one, then the first.
pub(crate) fn best(surveys: &[&ReplicaSurvey]) -> Option<usize> {
    let newest = surveys.iter().max_by_key(|it| (it.last_term, it.end_offset))?;
    let lacks = |it: &ReplicaSurvey| {
        let before = if it.is_state_lost { it.log_start.max(0) } else { 0 };
        it.lost_offsets + before.unsigned_abs() + (newest.end_offset - it.end_offset).max(0).unsigned_abs()
    };
    // An earlier recovery has given up the history of a log whose term is so much lower.
    let current = surveys.iter().enumerate().filter(|(_, it)| newest.last_term - it.last_term < RECOVERED_TERMS / 2);
    let rank = |it: &ReplicaSurvey| (lacks(it), Reverse((it.last_term, it.end_offset, it.last_index)), is_damaged(it));
    current.min_by_key(|(_, it)| rank(it)).map(|(position, _)| position)
}

/// Returns an offset that a recovery from `chosen` would skip, although the replica `other` can read it.
pub(crate) fn readable_elsewhere(chosen: &ReplicaSurvey, other: &ReplicaSurvey) -> Option<i64> {
    gaps(chosen).find_map(|gap| {
        let skip =
            |offset: i64, own: pb::OffsetGap| if (own.first..own.end).contains(&offset) { own.end } else { offset };
        let first = gaps(other).fold(gap.first.max(other.log_start), skip);
        (first < gap.end.min(other.end_offset)).then_some(first)
    })
}

/// Describes a recovery from the replica on broker `from`. The replicas of the brokers `given_up` start empty.
/// `reuses_offsets` is true if new records get the offsets of lost ones, and groups may read them.
pub(crate) fn described(
    survey: &ReplicaSurvey,
    from: BrokerId,
    given_up: &[BrokerId],
    reuses_offsets: bool,
) -> pb::RecoverPartitionResponse {
    let end = survey.end_offset;
    let mut parts = vec![match has_no_files(survey) {
        true => format!("broker {from} has no record left, so the partition starts empty"),
        false => format!("the log on broker {from} is kept up to offset {end} (exclusive)"),
    }];
    parts.extend(damage(survey));
    if !given_up.is_empty() {
        let brokers: Vec<String> = given_up.iter().map(BrokerId::to_string).collect();
        let brokers = brokers.join(", ");
        parts.push(format!("records that only brokers {brokers} had are lost, and their replicas start empty"));
    }
    if reuses_offsets && (!given_up.is_empty() || may_be_shorter(survey)) {
        parts.push(format!(
            "offsets from {end} on may be used a second time, so move groups that are beyond it with `flowstone group \
             seek`"
        ));
    }
    pb::RecoverPartitionResponse {
        end_offset: end,
        last_epoch: i32::try_from(survey.last_term).unwrap_or(i32::MAX),
        detail: parts.join("; "),
        broker_id: Some(from.get()),
        gaps: gaps(survey).collect(),
        lost_batches: survey.missing_entries,
        set_aside: survey.set_aside.clone(),
        ..pb::RecoverPartitionResponse::default()
    }
}

fn may_be_shorter(survey: &ReplicaSurvey) -> bool {
    survey.is_end_lost || (survey.has_read_files && survey.missing_entries != Some(0))
}

/// Returns what a partition lacks after a recovery from this replica. If it `had_others`, they may have been ahead.
/// The log is known to have reached `known_end`.
pub(crate) fn lost_ranges(
    survey: &ReplicaSurvey,
    had_others: bool,
    known_end: Offset,
    now: Timestamp,
) -> Vec<LostRange> {
    let hole = |first, end, cause| LostRange::hole(Offset::new(first)..Offset::new(end), cause, now);
    let point = |offset, cause| LostRange::end_at(Offset::new(offset), cause, now);
    let mut lost = Vec::from_iter(hole(0, survey.log_start, LossCause::Recovery).filter(|_| survey.is_state_lost));
    lost.extend(gaps(survey).filter_map(|gap| hole(gap.first, gap.end, LossCause::Recovery)));
    let last_gap = gaps(survey).last();
    // A survey lists only the first gaps.
    if gaps(survey).map(|gap| gap.end.abs_diff(gap.first)).sum::<u64>() < survey.lost_offsets {
        lost.extend(hole(last_gap.map_or(survey.log_start, |gap| gap.end), survey.end_offset, LossCause::Merged));
    }
    let end = Offset::new(survey.end_offset);
    if had_others || end < known_end || may_be_shorter(survey) || has_no_files(survey) {
        lost.extend(lost_end(end, known_end, now));
    }
    if survey.aborted_transactions > 0 {
        lost.push(point(last_gap.map_or(survey.end_offset, |gap| gap.first), LossCause::Aborted));
    }
    lost
}

/// Returns a sentence for each kind of loss in the replica's own files.
pub(crate) fn damage(survey: &ReplicaSurvey) -> Vec<String> {
    let mut parts = Vec::new();
    if !survey.has_read_files || has_no_files(survey) {
        return parts;
    }
    if survey.lost_offsets > 0 {
        let name = |gap: pb::OffsetGap| match gap.end - gap.first {
            1 => gap.first.to_string(),
            _ => format!("{} to {}", gap.first, gap.end - 1),
        };
        let named: Vec<String> = gaps(survey).take(NAMED_GAPS_MAX).map(name).collect();
        let more = if gaps(survey).count() > NAMED_GAPS_MAX { ", and more" } else { "" };
        let (count, named) = (survey.lost_offsets, named.join(", "));
        parts.push(format!("{count} offset(s) cannot be read, and readers skip them: {named}{more}"));
    }
    parts.extend(match (survey.missing_entries, survey.is_end_lost) {
        (Some(count @ 1..), _) => Some(format!("at least {count} batch(es) are lost at its end")),
        (_, true) => Some("what follows its end cannot be used".to_owned()),
        (None, false) => Some("it is unknown whether the log was longer".to_owned()),
        (Some(_), false) => None,
    });
    if survey.is_state_lost {
        parts.push(format!(
            "no checkpoint is left, so records below offset {} are lost, also those in the archive, and the state of \
             producers or coordinators comes from the remaining records",
            survey.log_start
        ));
    }
    if survey.aborted_transactions > 0 {
        parts.push(format!(
            "{} transaction(s) that were open at a loss are aborted, even if they were committed: only `consume \
             --isolation read_uncommitted` shows their intact records",
            survey.aborted_transactions
        ));
    }
    if !survey.set_aside.is_empty() {
        parts.push(format!("the recovery sets the damaged files aside in {}", survey.set_aside));
    }
    parts
}

fn gaps(survey: &ReplicaSurvey) -> impl Iterator<Item = pb::OffsetGap> {
    survey.gap_bounds.as_chunks::<2>().0.iter().map(|&[first, end]| pb::OffsetGap { first, end })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log(last_term: u64, end_offset: i64, lost_offsets: u64) -> ReplicaSurvey {
        ReplicaSurvey { last_term, end_offset, lost_offsets, ..ReplicaSurvey::default() }
    }

    #[test]
    fn gap_is_readable_elsewhere_unless_the_other_replica_lacks_all_of_it() {
        let with_gaps = |bounds: &[i64], end| ReplicaSurvey { gap_bounds: bounds.to_vec(), ..log(3, end, 0) };
        for (other, expected) in [
            (with_gaps(&[0, 10], 100), Some(10)),
            (with_gaps(&[5, 15], 100), Some(15)),
            (with_gaps(&[10, 20], 100), None),
            (with_gaps(&[], 10), None),
        ] {
            assert_eq!(readable_elsewhere(&with_gaps(&[10, 20], 100), &other), expected, "{other:?}");
        }
    }

    #[test]
    fn best_survivor_lacks_fewest_offsets_of_newest_log() {
        let headless = ReplicaSurvey { is_state_lost: true, log_start: 50, ..log(3, 100, 0) };
        let damaged = ReplicaSurvey { is_end_lost: true, ..log(3, 100, 0) };
        for (worse, better, why) in [
            (log(3, 90, 0), log(3, 100, 0), "longer"),
            (log(2, 120, 0), log(3, 100, 0), "the longer tail was never committed"),
            (log(3, 100, 40), log(3, 90, 0), "a gap costs more than a shorter end"),
            (log(3, 90, 0), log(3, 100, 4), "a shorter end costs more than a gap"),
            (log(3, 500, 0), log(4 + RECOVERED_TERMS, 100, 4), "a history that was given up"),
            (headless, log(3, 90, 0), "a lost beginning"),
            (damaged, log(3, 100, 0), "undamaged"),
        ] {
            assert_eq!((best(&[&worse, &better]), best(&[&better, &worse])), (Some(1), Some(0)), "{why}");
        }
        assert_eq!(best(&[]), None);
    }

    #[test]
    fn recovery_stores_each_loss_and_no_other() {
        let whole = || ReplicaSurvey { has_read_files: true, missing_entries: Some(0), ..log(3, 9, 0) };
        let bounds = |survey: &ReplicaSurvey, had_others, known_end| {
            let lost = lost_ranges(survey, had_others, Offset::new(known_end), Timestamp::new(1));
            Vec::from_iter(lost.iter().map(|range| (range.first.get(), range.end.map(Offset::get))))
        };
        let holed = || ReplicaSurvey { gap_bounds: vec![2, 4], lost_offsets: 2, ..whole() };
        for (survey, had_others, wanted) in [
            (whole(), false, vec![]),
            (whole(), true, vec![(9, None)]),
            (ReplicaSurvey { missing_entries: None, ..whole() }, false, vec![(9, None)]),
            (ReplicaSurvey { is_state_lost: true, log_start: 5, ..whole() }, false, vec![(0, Some(5))]),
            (holed(), false, vec![(2, Some(4))]),
            (ReplicaSurvey { lost_offsets: 3, ..holed() }, false, vec![(2, Some(4)), (4, Some(9))]),
            (ReplicaSurvey { aborted_transactions: 1, ..holed() }, false, vec![(2, Some(4)), (2, None)]),
        ] {
            assert_eq!(bounds(&survey, had_others, 9), wanted, "{survey:?}");
        }
        assert_eq!(bounds(&whole(), false, 12), [(9, Some(12)), (12, None)]);
    }

    #[test]
    fn description_names_each_loss_and_no_other() {
        let from = BrokerId::new(1);
        let whole = ReplicaSurvey { has_read_files: true, missing_entries: Some(0), ..log(3, 9, 0) };
        assert_eq!(described(&whole, from, &[], true).detail, "the log on broker 1 is kept up to offset 9 (exclusive)");
        let unknown = described(&ReplicaSurvey { missing_entries: None, ..whole.clone() }, from, &[], true);
        assert!(unknown.detail.contains("unknown") && unknown.detail.contains("second time"), "{unknown:?}");
        let damaged = ReplicaSurvey {
            gap_bounds: vec![2, 3, 5, 8],
            lost_offsets: 4,
            is_end_lost: true,
            missing_entries: Some(6),
            ..whole
        };
        let told = described(&damaged, from, &[BrokerId::new(2)], true);
        for part in ["4 offset(s)", "2, 5 to 7", "at least 6", "only brokers 2", "offsets from 9 on"] {
            assert!(told.detail.contains(part), "{part}: {told:?}");
        }
        assert_eq!(told.gaps, [pb::OffsetGap { first: 2, end: 3 }, pb::OffsetGap { first: 5, end: 8 }]);
    }
}
