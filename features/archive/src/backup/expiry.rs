//! Decides which backups expire.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use flowstone_coordination::metadata::archive::BackupId;
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_protocol::Timestamp;

use super::manifest::{Manifest, Summary};

/// Maximum number of backups that are kept because they are recent.
const RECENT_MAX: usize = 60;
/// Maximum number of backups that are kept because they were taken by hand, and again because they have a deleted topic.
/// Each manifest lists all kept backups, and each sweep reads them. Older ones thin out like any other.
const PINNED_MAX: usize = 5_000;
/// Age, in periods, up to which one backup per period is kept.
const SHORT_PERIODS: u32 = 48;
/// Length of the periods after that, in periods.
const LONG_PERIOD: u32 = 24;

/// Returns the [`Summary::clock`] of a backup at the time `at` that follows `previous`.
pub(super) fn clock_after(previous: Option<&Summary>, at: Timestamp, interval: Duration, period: Duration) -> Duration {
    previous.map_or(Duration::ZERO, |previous| {
        let gap = Duration::from_millis(at.get().saturating_sub(previous.at.get()).max(0).unsigned_abs());
        previous.clock.saturating_add(gap.min(interval.saturating_mul(2).saturating_add(period)))
    })
}

/// Returns how far the controller's clock, which shows `at`, is ahead of the earliest one. Backups are kept that much
/// longer. There is no limit while deletion by age is paused.
pub(super) fn lead(at: Timestamp, earliest: Option<Timestamp>) -> Duration {
    earliest.map_or(Duration::MAX, |earliest| Duration::from_millis(at.get().abs_diff(earliest.min(at).get())))
}

/// Returns the time up to which a backup at the time `at` ages those before it.
///
/// A gap that the schedule does not explain may be the `lead` of the controller's clock, which must not count. Ordinary
/// gaps count in full: if [`Summary::clock`] stood still, all new backups would fall into one period and be thinned out.
pub(super) fn aged_to(previous: Option<&Summary>, at: Timestamp, interval: Duration, lead: Duration) -> Timestamp {
    let is_ordinary = previous.is_none_or(|previous| at <= previous.at.after(interval.saturating_mul(2)));
    if is_ordinary { at } else { at.before(lead) }
}

/// Returns `earlier`, with a mark on the backup `previous` if it has a topic that the metadata `table` of the next backup
/// lacks. `clock` is that next backup's.
pub(super) fn note_deletions(
    mut earlier: Vec<Summary>,
    previous: Option<&Manifest>,
    table: &MetadataTable,
    clock: Duration,
) -> Vec<Summary> {
    let Some(previous) = previous else { return earlier };
    if previous.parts.iter().flat_map(|part| part.partitions.keys()).any(|tp| table.topic(tp.topic).is_none()) {
        pin(&mut earlier, previous.summary.id, clock);
    }
    earlier
}

/// Marks the backup `last`. If that is partial, also marks the complete one before it, which has no torn transactions.
fn pin(earlier: &mut [Summary], last: BackupId, clock: Duration) {
    let complete = earlier.iter().find(|it| it.id <= last && it.is_complete()).map(|it| it.id);
    for it in earlier.iter_mut().filter(|it| it.id == last || Some(it.id) == complete) {
        it.topic_deleted = Some(clock);
    }
}

/// Returns which of `backups`, newest first, a backup at the time `now` would keep.
pub(crate) fn kept_at(now: Timestamp, backups: &[Summary], retention: Duration, period: Duration) -> Vec<Summary> {
    let Some(last) = backups.first() else { return Vec::new() };
    let id = BackupId { number: last.id.number.saturating_add(1), ..last.id };
    let next = Summary { id, clock: clock_after(Some(last), now, last.interval, period), ..last.clone() };
    kept(&next, backups.to_vec(), retention, period)
}

/// Returns which of the backups `earlier`, newest first, are kept beside the backup `newest`. With a `period` of one
/// hour, these are:
/// - the newest complete backup, at any age;
/// - within `retention`: those of the last hour, then one per hour, and after two days one per day;
/// - within `retention`: those taken by hand;
/// - for `retention` after a topic's deletion: the last one that has it.
pub(super) fn kept(newest: &Summary, earlier: Vec<Summary>, retention: Duration, period: Duration) -> Vec<Summary> {
    let age = |it: &Summary| newest.clock.saturating_sub(it.clock);
    let period_of = |it: &Summary| {
        let is_short = age(it) <= period.saturating_mul(SHORT_PERIODS);
        let length = if is_short { period } else { period.saturating_mul(LONG_PERIOD) };
        (is_short, it.clock.as_millis() / length.as_millis().max(1))
    };
    // A period keeps its first complete backup. Later backups do not change that choice.
    let mut firsts = BTreeMap::new();
    for it in earlier.iter().filter(|it| age(it) <= retention) {
        let rank = (!it.is_complete(), it.id);
        firsts.entry(period_of(it)).and_modify(|first| *first = rank.min(*first)).or_insert(rank);
    }
    let complete = [newest].into_iter().chain(&earlier).find(|it| it.is_complete()).map(|it| it.id);
    let mut pinned = BTreeSet::new();
    let since: [fn(&Summary) -> Option<Duration>; 2] = [|it| it.by_hand.then_some(it.clock), |it| it.topic_deleted];
    for since in since {
        let young = earlier.iter().filter(|it| since(it).is_some_and(|at| newest.clock.saturating_sub(at) < retention));
        pinned.extend(young.take(PINNED_MAX).map(|it| it.id));
    }
    let is_kept = |(place, it): &(usize, Summary)| {
        let is_recent = age(it) <= period.min(retention) && place + 1 < RECENT_MAX;
        is_recent
            || pinned.contains(&it.id)
            || Some(it.id) == complete
            || firsts.get(&period_of(it)).is_some_and(|(_, first)| *first == it.id)
    };
    earlier.into_iter().enumerate().filter(is_kept).map(|(_, it)| it).collect()
}

#[cfg(test)]
mod tests {
    use super::super::format_tests::summary;
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);
    const HOUR: Duration = Duration::from_secs(3_600);
    const DAY: Duration = Duration::from_secs(86_400);

    /// Takes the backups 0 to `last`, one per `interval`, and returns the numbers of those that are left.
    fn left(last: u32, interval: Duration, retention: Duration, is_complete: impl Fn(u32) -> bool) -> Vec<u64> {
        let mut index = Vec::new();
        for number in 0..=last {
            let partial = if is_complete(number) { String::new() } else { "why".to_owned() };
            let newest = Summary { clock: interval * number, partial, ..summary(number.into()) };
            index = kept(&newest, index, retention, HOUR);
            index.insert(0, newest);
        }
        index.iter().rev().map(|it| it.id.number).collect()
    }

    #[test]
    fn backups_thin_out_with_age() {
        let expected: Vec<u64> = (12..=276).step_by(12).chain(283..=295).collect();
        assert_eq!(left(295, MINUTE * 5, DAY, |_| true), expected);
        let expected: Vec<u64> = [0, 24, 48].into_iter().chain(52..=100).collect();
        assert_eq!(left(100, HOUR, DAY * 30, |_| true), expected);
        let expected: Vec<u64> = [0].into_iter().chain(441..=500).collect();
        assert_eq!(left(500, Duration::from_secs(1), DAY, |_| true), expected);
    }

    #[test]
    fn newest_complete_backup_never_expires() {
        assert_eq!(left(50, HOUR, Duration::ZERO, |_| true), [50]);
        assert_eq!(left(50, HOUR, Duration::ZERO, |number| number <= 7), [7, 50]);
    }

    #[test]
    fn hour_keeps_a_complete_backup_rather_than_a_partial_one() {
        assert_eq!(left(40, MINUTE * 5, DAY, |number| number != 12)[..3], [0, 13, 24]);
    }

    #[test]
    fn backup_by_hand_and_last_one_of_a_deleted_topic_stay_for_the_whole_retention() {
        // Backup 3 is taken by hand. Backup 8 is partial, and the last one with a topic.
        let (mut index, mut last_seen) = (Vec::<Summary>::new(), BTreeMap::new());
        for number in 0..400_u32 {
            let (clock, partial) = (MINUTE * 5 * number, if number == 8 { "why" } else { "" }.to_owned());
            let newest = Summary { clock, partial, by_hand: number == 3, ..summary(number.into()) };
            if number == 9 {
                pin(&mut index, summary(8).id, clock);
            }
            index = kept(&newest, index, DAY, HOUR);
            last_seen.extend(index.iter().map(|it| (it.id.number, number)));
            index.insert(0, newest);
        }
        assert_eq!([3, 4, 7, 8].map(|number| last_seen[&number]), [3 + 288, 4 + 12, 9 + 287, 9 + 287]);
    }

    #[test]
    fn only_the_newest_of_very_many_backups_by_hand_are_kept() {
        let earlier = (1..=6_000).rev().map(|number| Summary { by_hand: true, ..summary(number) }).collect();
        let left = kept(&summary(6_001), earlier, DAY, HOUR);
        assert_eq!(left[PINNED_MAX - 1..].iter().map(|it| it.id.number).collect::<Vec<_>>(), [1_001, 1]);
    }

    #[test]
    fn controller_that_is_ahead_ages_backups_by_the_earliest_clock() {
        let previous = Summary { at: Timestamp::new(0).after(DAY), clock: HOUR, ..summary(1) };
        let clock = |at: Timestamp, earliest: Option<Timestamp>| {
            clock_after(Some(&previous), aged_to(Some(&previous), at, MINUTE, lead(at, earliest)), MINUTE, HOUR)
        };
        let right = previous.at.after(MINUTE);
        assert_eq!(clock(right.after(DAY * 30), Some(right)), HOUR + MINUTE);
        assert_eq!(clock(right.after(DAY * 30), None), HOUR);
        assert_eq!(clock(right, Some(right.before(DAY))), HOUR + MINUTE);
    }

    #[test]
    fn jump_of_the_wall_clock_ages_backups_only_a_little() {
        let previous = Summary { at: Timestamp::new(0).after(DAY), clock: HOUR, ..summary(1) };
        let clock = |at: Timestamp| clock_after(Some(&previous), at, MINUTE, HOUR);
        assert_eq!(clock(previous.at.after(MINUTE)), HOUR + MINUTE);
        assert_eq!(clock(previous.at.after(DAY * 365)), HOUR * 2 + MINUTE * 2);
        assert_eq!(clock(previous.at.before(HOUR)), HOUR);
    }
}
