//! Finds the offset that lies some records after or before another one. It reads the records, because offsets also
//! belong to markers, to aborted records and to records that compaction has removed.
//!
//! ```text
//! offset   0   1   2   3   4   5   6   7
//!          a   .   x   .   b   .   c  (d)      . marker   x aborted   (d) in an open transaction
//!              ^ from 1:  +1 gives 5,  +2 gives 7,  +3 stops at 7,  -1 gives 0
//! ```

use std::collections::VecDeque;
use std::ops::ControlFlow;

use super::reset::{Boundary, OffsetChange};
use crate::consumer::{ConsumerRecord, RecordRef};
use crate::error::Result;
use crate::offsets::OffsetInfo;
use crate::scan::{Scan, detached};

/// Largest shift in one partition, in records.
pub(super) const SHIFT_MAX: u64 = 1_000_000;
/// Number of skipped records that a plan shows.
const SHOWN_MAX: usize = 10;

/// Plans to skip `count` records. Adds them to `shown` while that has space.
pub(super) async fn forwards(
    scan: &mut Scan,
    log: &OffsetInfo,
    from: i64,
    count: i64,
    shown: &mut Vec<ConsumerRecord>,
) -> Result<OffsetChange> {
    let first = from.min(log.high_watermark).max(log.log_start);
    let end = log.last_stable_offset.max(first);
    let (mut to, mut records) = (first, 0);
    let mut skip = |record: RecordRef<'_>| {
        if shown.len() < SHOWN_MAX {
            shown.push(detached(record));
        }
        (to, records) = (record.offset() + 1, records + 1);
        if records < count { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    };
    if count > 0 {
        scan.read(&log.topic, log.partition, first..end, &mut skip).await?;
    }
    let is_held_up = log.last_stable_offset < log.high_watermark;
    let stopped_at = (records < count).then_some(if is_held_up { Boundary::OpenTransaction } else { Boundary::End });
    let to = if stopped_at.is_some() { end } else { to };
    Ok(OffsetChange { records, stopped_at, ..OffsetChange::new(log, Some(from), to) })
}

/// Plans to read `count` records again. Reads ranges that double in width, from `from` downwards.
pub(super) async fn backwards(scan: &mut Scan, log: &OffsetInfo, from: i64, count: i64) -> Result<OffsetChange> {
    // A reader of uncommitted records may be inside an open transaction. Counting begins before it.
    let mut upper = from.min(log.last_stable_offset).max(log.log_start);
    let (mut to, mut left, mut width) = (upper, count, count + 16);
    while left > 0 && upper > log.log_start {
        let lower = upper.saturating_sub(width).max(log.log_start);
        let mut last = VecDeque::new();
        let mut keep = |record: RecordRef<'_>| {
            if last.len() as i64 == left {
                last.pop_front();
            }
            last.push_back(record.offset());
            ControlFlow::Continue(())
        };
        scan.read(&log.topic, log.partition, lower..upper, &mut keep).await?;
        to = last.front().copied().unwrap_or(to);
        (upper, left, width) = (lower, left - last.len() as i64, width.saturating_mul(2));
    }
    let stopped_at = (left > 0).then_some(Boundary::Start);
    let to = if stopped_at.is_some() { log.log_start } else { to };
    Ok(OffsetChange { records: left - count, stopped_at, ..OffsetChange::new(log, Some(from), to) })
}
