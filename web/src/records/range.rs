//! Finds the offsets that a read covers in each partition.

use std::collections::HashMap;
use std::ops::Range;

use flowstone_client::security::{Operation, Resource};
use flowstone_client::{ErrorCode, Isolation, OffsetInfo, OffsetSpec};
use flowstone_notation::position::{self, Until};
use serde::Serialize;

use super::request::{From, Order, ReadRequest};
use super::topic::{Topic, check_within};
use crate::call::Call;
use crate::failure::Failure;

/// The offsets to read in one partition. An empty range lies where reading would begin.
#[derive(Clone, Debug)]
pub(super) struct Span {
    pub(super) partition: i32,
    pub(super) offsets: Range<i64>,
}

/// Numbers of offsets that a read does not cover, although the reader may expect records among them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct LeftOut {
    /// Those from the first record with the time `until` on. A record that has arrived late may be among them.
    pub(super) after_until: u64,
    /// Those from the first record of an open transaction on.
    pub(super) behind_transaction: u64,
}

/// What a read covers.
pub(super) struct Covered {
    /// One for each partition, in ascending order of partitions.
    pub(super) spans: Vec<Span>,
    pub(super) left_out: LeftOut,
    /// The last stable offset of each partition.
    pub(super) stable_ends: HashMap<i32, i64>,
    /// The version of each partition's erasures; `None` if a broker does not tell it.
    pub(super) erasures: Option<Vec<u64>>,
}

pub(super) async fn find(call: &Call, topic: &Topic, request: &ReadRequest) -> Result<Covered, Failure> {
    let partitions = partitions(topic, request).await?;
    let logs = topic.look_up(&partitions, OffsetSpec::End).await?;
    let is_backwards = request.order == Order::Newest;
    let continued = match &request.cursor {
        Some(cursor) => {
            let offsets: Vec<_> = partitions.iter().filter_map(|partition| cursor.offset_in(*partition)).collect();
            // Going backwards, a reader loses nothing that it could still get if older records were deleted.
            let unread =
                offsets.iter().copied().zip(&logs).filter(|(offset, log)| !is_backwards || *offset > log.log_start);
            check_within(unread, "begin anew, without the cursor")?;
            Some(offsets)
        }
        None => None,
    };
    let (starts, continued_ends) = match continued {
        Some(starts) if !is_backwards => (starts, None),
        ends => (starts(call, topic, request, &logs).await?, ends),
    };
    let ends = ends(topic, request, &logs).await?;
    let left_out = left_out(request, &logs, &starts, &ends);
    let ends = continued_ends.unwrap_or(ends);
    let span = |((log, start), end): ((&OffsetInfo, i64), i64)| {
        let end = end.min(readable_end(log, request.isolation));
        Span {
            partition: log.partition,
            offsets: if is_backwards { start.min(end)..end } else { start..end.max(start) },
        }
    };
    let spans = logs.iter().zip(starts).zip(ends).map(span).collect();
    Ok(Covered {
        spans,
        left_out,
        stable_ends: logs.iter().map(|log| (log.partition, log.last_stable_offset)).collect(),
        erasures: logs.iter().map(|log| log.erasures_version).collect(),
    })
}

fn left_out(request: &ReadRequest, logs: &[OffsetInfo], starts: &[i64], ends: &[i64]) -> LeftOut {
    let between = |from: i64, until: i64| u64::try_from(until - from).unwrap_or(0);
    let mut left_out = LeftOut::default();
    for ((log, &start), &end) in logs.iter().zip(starts).zip(ends) {
        let end = end.min(log.high_watermark);
        left_out.behind_transaction += between(readable_end(log, request.isolation).max(start), end);
        if matches!(request.until, Some(Until::Time(_))) {
            left_out.after_until += between(end.max(start), log.high_watermark);
        }
    }
    left_out
}

/// Returns the offset after the last record that a reader with this isolation can get now.
pub(super) fn readable_end(log: &OffsetInfo, isolation: Isolation) -> i64 {
    if isolation == Isolation::ReadCommitted { log.last_stable_offset } else { log.high_watermark }
}

async fn partitions(topic: &Topic, request: &ReadRequest) -> Result<Vec<i32>, Failure> {
    if let Some(cursor) = &request.cursor {
        if cursor.topic != topic.name {
            return Err(Failure::invalid(format!("the cursor belongs to topic {}; use it there", cursor.topic)));
        }
        topic.check_id(&cursor.topic_id).await?;
        if let Some(missing) = request.partitions.iter().find(|partition| cursor.offset_in(**partition).is_none()) {
            return Err(Failure::invalid(format!("the cursor has no partition {missing}; leave out `partition`")));
        }
        if request.partitions.is_empty() && !cursor.is_whole {
            return Ok(cursor.positions.iter().map(|(partition, _)| *partition).collect());
        }
    }
    if request.partitions.is_empty() { topic.partitions().await } else { Ok(request.partitions.clone()) }
}

async fn starts(call: &Call, topic: &Topic, request: &ReadRequest, logs: &[OffsetInfo]) -> Result<Vec<i64>, Failure> {
    match request.from {
        From::Position(position::From::Start) => Ok(nearest(0, logs)),
        From::Position(position::From::End) => {
            Ok(logs.iter().map(|log| readable_end(log, request.isolation)).collect())
        }
        From::Position(position::From::Offset(offset)) => Ok(nearest(offset, logs)),
        From::Position(position::From::Last(records)) => offsets_at(topic, logs, OffsetSpec::FromEnd(records)).await,
        From::Position(position::From::Time(ms)) => offsets_at(topic, logs, OffsetSpec::Timestamp(ms)).await,
        From::Group(ref group) => committed(call, topic, group, logs).await,
    }
}

async fn ends(topic: &Topic, request: &ReadRequest, logs: &[OffsetInfo]) -> Result<Vec<i64>, Failure> {
    match request.until {
        None | Some(Until::End) => Ok(nearest(i64::MAX, logs)),
        Some(Until::Offset(offset)) => Ok(nearest(offset, logs)),
        Some(Until::Time(_)) if request.scanner.times.is_some() => Ok(nearest(i64::MAX, logs)),
        Some(Until::Time(ms)) => offsets_at(topic, logs, OffsetSpec::Timestamp(ms)).await,
    }
}

fn nearest(offset: i64, logs: &[OffsetInfo]) -> Vec<i64> {
    logs.iter().map(|log| offset.min(log.high_watermark).max(log.log_start)).collect()
}

async fn offsets_at(topic: &Topic, logs: &[OffsetInfo], at: OffsetSpec) -> Result<Vec<i64>, Failure> {
    let partitions: Vec<_> = logs.iter().map(|log| log.partition).collect();
    Ok(topic.look_up(&partitions, at).await?.iter().map(|found| found.offset).collect())
}

/// Returns a group's offsets, and the log start where it has none.
async fn committed(call: &Call, topic: &Topic, group: &str, logs: &[OffsetInfo]) -> Result<Vec<i64>, Failure> {
    call.visitor.check(Operation::Describe, &Resource::group(group))?;
    let offsets = match topic.client.admin().describe_group(group).await {
        Ok(described) => described.offsets,
        Err(error) if error.code() == ErrorCode::UnknownGroup => Vec::new(),
        Err(error) => return Err(error.into()),
    };
    let offsets: HashMap<_, _> =
        offsets.iter().filter(|it| it.topic == topic.name).map(|it| (it.partition, it.offset)).collect();
    let starts: Vec<_> = logs.iter().map(|log| offsets.get(&log.partition).copied().unwrap_or(log.log_start)).collect();
    // A member may have committed an offset beyond the end that was looked up a moment ago.
    let deleted = starts.iter().copied().zip(logs).filter(|(offset, log)| *offset < log.log_start);
    check_within(deleted, "move the group's offsets with `flowstone group seek`")?;
    Ok(starts)
}
