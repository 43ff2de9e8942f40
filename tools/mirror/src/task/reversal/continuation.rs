//! Checks that a promoted partition continues the log of its former source, before that source becomes its mirror.
//!
//! ```text
//! former source   | a b c | aborted  abort |
//! promoted        | a b c | x y z w v        ...
//!                         ^ the shared records end here
//! ```
//!
//! A copier would go on at `w`. It would stop there if `w` is inside a batch, or if its comparison of the last records
//! finds a difference. If not, the mirror would lack `x y z` for good. So this module runs the copier's checks, and also
//! looks for such records.

use std::ops::Range;

use flowstone_client::Client;
use flowstone_client::admin::PartitionDescription;
use flowstone_protocol::lost::{LossCause, LostRange};
use flowstone_protocol::{Offset, Timestamp};

use super::erasures::Sides;
use super::findings::{End, Parting, Standing};
use super::logs::{self, Logs};
use crate::batches::{Rules, convert};
use crate::compare::{Comparison, Keys, Seam, Verdict};
use crate::losses::{self, Losses};
use crate::settings::Settings;
use crate::source::Setting;
use crate::stop::Stop;

/// Number of offsets in which the search for the last shared record begins, and the factor by which it widens.
const SEARCHED_FIRST: i64 = 16;
const WIDENING: i64 = 8;

/// What the copier of the new direction will work with.
pub(super) struct Expectations<'a> {
    /// The settings of the promoted topic.
    pub(super) settings: &'a [Setting],
    /// Where the copied records of each promoted partition end, if that is known.
    pub(super) copied_ends: Vec<Option<i64>>,
    pub(super) batch_bytes_max: usize,
    /// Whether the mirror deletes the records that the promoted topic has deleted.
    pub(super) follows_log_start: bool,
    /// Set if the copier repeats the promoted topic's erasures.
    pub(super) erasures: Option<Sides<'a>>,
}

impl Expectations<'_> {
    fn copied_end(&self, partition: i32) -> Option<i64> {
        self.copied_ends.get(partition as usize).copied().flatten()
    }
}

/// Why the copier could not continue the former source's log.
struct Difference {
    why: String,
    /// The lowest offset at which the logs are known to differ.
    at: Offset,
}

impl Difference {
    fn at(logs: &Logs<'_>, at: Offset) -> Self {
        let index = logs.partition.index;
        Self { why: format!("its partition {index} and the promoted one differ at offset {at}"), at }
    }
}

/// Returns how the former source's partition stands to the promoted one.
///
/// # Errors
/// If that cannot be found out now, or if the copier would stop for a reason that a new copy has too.
pub(super) async fn examine(logs: &mut Logs<'_>, expected: &Expectations<'_>) -> Result<Standing, String> {
    let partition = logs.partition.index.get();
    if logs.promoted_stable < logs.shared().end {
        return Err(format!("a transaction is open in the promoted partition {partition}; let it end, or abort it"));
    }

    let losses = losses_of(logs, expected.settings);
    let has_holes = losses.source().iter().any(|hole| !is_uncopied(hole) && overlap(&hole.offsets(), &logs.own));
    let begins_earlier = !logs.own.is_empty() && logs.own.start < logs.promoted.start;
    let has_history = logs.first_own_record(Offset::ZERO..logs.promoted.start).await?.is_some();
    let has_earlier_records = has_holes || has_history;
    let trimmed_to = (has_history && expected.follows_log_start).then_some(logs.promoted.start);

    // A partition that has stood still since the promotion has no end of its own, even if nothing can be compared.
    let has_stood_still = expected.copied_end(partition) == Some(logs.own.end.get());
    if begins_earlier && logs.own.end <= logs.promoted.start && !has_stood_still {
        let why = format!(
            "its partition {partition} ends at offset {} and the promoted one begins at {}, so they cannot be compared",
            logs.own.end, logs.promoted.start
        );
        let parting = Some(Parting { why, end: End::Unknown });
        return Ok(Standing { partition, parting, has_earlier_records, trimmed_to });
    }

    let last_shared = last_shared_record(logs).await?;
    let parting = match first_difference(logs, last_shared, expected, &losses).await? {
        Some(difference) => Some(Parting { end: end_of(logs, last_shared, difference.at).await?, why: difference.why }),
        None => None,
    };
    Ok(Standing { partition, parting, has_earlier_records, trimmed_to })
}

/// Returns the standing of a partition that the promoted topic does not have.
pub(super) async fn of_extra_partition(
    former: &Client,
    topic: &str,
    own: &PartitionDescription,
) -> Result<Standing, String> {
    let partition = own.partition;
    let from = Offset::new(own.log_start);
    let records = logs::count(former, topic, partition, from..Offset::new(own.high_watermark)).await?;

    let parting =
        Parting { why: format!("the promoted topic has no partition {partition}"), end: end_with(from, records) };
    Ok(Standing { partition, parting: Some(parting), has_earlier_records: false, trimmed_to: None })
}

fn losses_of(logs: &Logs<'_>, settings: &[Setting]) -> Losses {
    let ranges = losses::in_settings(settings, logs.partition.index.get() as usize).unwrap_or_default();
    let mut losses = Losses::default();
    losses.learn(ranges, logs.partition.leader_epoch);
    losses
}

/// Returns whether a promotion has skipped these offsets. The former source's records there belong to its own end.
fn is_uncopied(hole: LostRange) -> bool {
    hole.cause == LossCause::Promotion
}

fn overlap(first: &Range<Offset>, second: &Range<Offset>) -> bool {
    first.start.max(second.start) < first.end.min(second.end)
}

/// Searches backwards for the last committed record that is the same in both logs, and returns its offset.
async fn last_shared_record(logs: &mut Logs<'_>) -> Result<Option<Offset>, String> {
    let mut unsearched = logs.shared();
    let mut width = SEARCHED_FIRST;
    while !unsearched.is_empty() {
        let from = unsearched.end.plus(-width).max(unsearched.start);
        if let Some(offset) = last_shared_among(logs, from..unsearched.end).await? {
            return Ok(Some(offset));
        }
        unsearched.end = from;
        width = width.saturating_mul(WIDENING);
    }
    Ok(None)
}

async fn last_shared_among(logs: &mut Logs<'_>, mut offsets: Range<Offset>) -> Result<Option<Offset>, String> {
    let mut last = None;
    while !offsets.is_empty() {
        let own = logs.read_own(offsets.clone()).await?;
        offsets.start = own.offsets.end;
        if own.records.is_empty() {
            continue;
        }

        let visited = logs.visit_promoted(own.offsets.clone(), |record| {
            let place = own.records.binary_search_by_key(&record.offset, |own| own.offset);
            if place.is_ok_and(|place| own.records[place] == *record) {
                last = Some(record.offset);
            }
            true
        });
        visited.await?;
    }
    Ok(last)
}

async fn first_difference(
    logs: &mut Logs<'_>,
    last_shared: Option<Offset>,
    expected: &Expectations<'_>,
    losses: &Losses,
) -> Result<Option<Difference>, String> {
    if logs.own.end > logs.promoted.end {
        let why = format!(
            "its partition {} ends at offset {}, and the promoted one at {}",
            logs.partition.index, logs.own.end, logs.promoted.end
        );
        return Ok(Some(Difference { why, at: logs.promoted.end }));
    }
    // The copier takes such records for ones that its source has lost, and would go on behind them.
    let uncopied = Vec::from_iter(losses.source().iter().filter(|hole| is_uncopied(*hole)).map(LostRange::offsets));
    for offsets in uncopied {
        if let Some(at) = logs.first_own_record(offsets).await? {
            return Ok(Some(Difference::at(logs, at)));
        }
    }
    if let Some(at) = first_record_passed_over(logs, last_shared, expected).await? {
        return Ok(Some(Difference::at(logs, at)));
    }
    if let Some(difference) = compare_as_copier(logs, expected, losses).await? {
        return Ok(Some(difference));
    }
    try_first_fetch(logs, expected).await
}

/// Returns the first of the promoted partition's records that lies behind the shared ones, and that no copier would copy.
async fn first_record_passed_over(
    logs: &mut Logs<'_>,
    last_shared: Option<Offset>,
    expected: &Expectations<'_>,
) -> Result<Option<Offset>, String> {
    let shared = logs.shared();
    let from = last_shared.map_or(shared.start, Offset::next);
    let copied_end = expected.copied_end(logs.partition.index.get());

    let mut first = None;
    let visited = logs.visit_promoted(from..shared.end, |record| {
        // Each cluster removes its tombstones by itself, so the former source may have removed this one first.
        let is_copied_tombstone = record.value.is_none() && copied_end.is_some_and(|end| record.offset.get() < end);
        if !is_copied_tombstone {
            first = Some(record.offset);
        }
        first.is_none()
    });
    visited.await?;
    Ok(first)
}

/// Compares the last records, and then the keys wherever the copier may do so.
async fn compare_as_copier(
    logs: &mut Logs<'_>,
    expected: &Expectations<'_>,
    losses: &Losses,
) -> Result<Option<Difference>, String> {
    let is_compacted =
        expected.settings.iter().any(|setting| setting.name == "cleanup.policy" && setting.value.contains("compact"));
    let may_miss_tombstones = is_compacted && logs.own.end < logs.promoted.end && !logs.shared().is_empty();

    let own_end = logs.own.end;
    match compare_last_records(logs, own_end).await? {
        Verdict::Differs(at) => Ok(Some(Difference::at(logs, at))),
        Verdict::Equal if !may_miss_tombstones => Ok(None),
        _ => compare_keys(logs, expected, losses).await,
    }
}

async fn compare_last_records(logs: &mut Logs<'_>, end: Offset) -> Result<Verdict, String> {
    match Seam::new(logs.shared().start..end, Settings::default().seam_bytes) {
        Some(seam) => logs.compare(Comparison::Seam(seam), end).await,
        None => Ok(Verdict::Equal),
    }
}

async fn compare_keys(
    logs: &mut Logs<'_>,
    expected: &Expectations<'_>,
    losses: &Losses,
) -> Result<Option<Difference>, String> {
    let bytes_max = Settings::default().key_bytes_max;
    let keys = Keys::new(logs.promoted.start, logs.own.end, Timestamp::default(), bytes_max, losses);
    let mut lacking = match logs.compare(Comparison::Keys(Box::new(keys)), Offset::new(i64::MAX)).await? {
        Verdict::Compared(proof) => proof.deleted,
        Verdict::Differs(at) => return Ok(Some(Difference::at(logs, at))),
        Verdict::Equal | Verdict::Unclear => return Ok(None),
    };

    // The copier compares the keys again once it has repeated an erasure.
    if let Some(sides) = expected.erasures.filter(|_| !lacking.is_empty()) {
        let erased = sides.of_promoted(logs.partition.index.get()).await?;
        lacking.retain(|key, offset| !erased.covers(key, *offset));
    }

    let Some(&at) = lacking.values().min() else { return Ok(None) };
    let why = format!(
        "its partition {} has {} key(s) that the promoted one has deleted or never had, such as that of offset {at}",
        logs.partition.index,
        lacking.len()
    );
    Ok(Some(Difference { why, at }))
}

/// Converts the batches that the copier would append first.
async fn try_first_fetch(logs: &mut Logs<'_>, expected: &Expectations<'_>) -> Result<Option<Difference>, String> {
    let from = logs.own.end.max(logs.promoted.start);
    if from >= logs.promoted_stable {
        return Ok(None);
    }

    let rules = Rules {
        append_bytes: Settings::default().append_bytes,
        batch_bytes_max: expected.batch_bytes_max,
        may_miss_tombstones: false,
        proven_to: Offset::ZERO,
    };
    let index = logs.partition.index;
    let fetched = logs.fetch(from).await?;
    match convert(&fetched, from, logs.own.end, rules).1 {
        None => Ok(None),
        Some(Stop::Straddles { at }) => {
            let why = format!("its partition {index} ends at offset {at}, inside a batch of the promoted one");
            Ok(Some(Difference { why, at }))
        }
        Some(stop) => Err(format!("the copier would stop its partition {index}: {stop}")),
    }
}

/// Returns what the former source has behind the records that it is known to share with the promoted partition.
async fn end_of(logs: &mut Logs<'_>, last_shared: Option<Offset>, difference: Offset) -> Result<End, String> {
    let mut from = last_shared.map_or(logs.own.start, Offset::next);

    // Two logs that have parted can have an equal record later, as when a file was replayed into both.
    if last_shared.is_some()
        && let Verdict::Differs(at) = compare_last_records(logs, from).await?
    {
        from = at;
    }
    let from = from.min(difference).max(logs.own.start);
    Ok(end_with(from, logs.count_own(from).await?))
}

fn end_with(from: Offset, records: u64) -> End {
    if records == 0 { End::Aborted } else { End::Committed { from, records } }
}
