//! Finds the offsets that a [`Resend`] covers in each partition.

use std::collections::{BTreeSet, HashMap};

use super::ticket::Span;
use super::{Resend, counted, invalid};
use crate::admin::Admin;
use crate::cluster::metadata::TopicInfo;
use crate::consumer::{StartAt, StopAt};
use crate::error::Result;
use crate::offsets::{OffsetInfo, OffsetSpec};

/// Largest number of records that are searched.
const SEARCHED_MAX: u64 = 10_000_000;

/// Returns a span for each partition, and warnings about the records that the spans leave out.
pub(super) async fn find(admin: &Admin, resend: &Resend, topic: &TopicInfo) -> Result<(Vec<Span>, Vec<String>)> {
    let mut partitions = BTreeSet::from_iter(resend.partitions.iter().copied());
    if partitions.is_empty() {
        partitions.extend(0..topic.partition_count());
    }
    let queries: Vec<_> = partitions.into_iter().map(|partition| (&*topic.name, partition, OffsetSpec::End)).collect();
    let logs = admin.list_offsets_linearizable(&queries).await?;
    let mut warnings = Vec::new();
    let starts: Vec<i64> = match (&resend.group, resend.start_at) {
        (Some(group), _) => {
            let offsets = committed(admin, group, &logs).await?;
            let missing = offsets.iter().filter(|offset| offset.is_none()).count();
            if missing > 0 {
                let partitions = counted(missing, "partition");
                warnings
                    .push(format!("group {group} has no offset in {partitions}; there the range begins at the start"));
            }
            offsets.into_iter().zip(&logs).map(|(offset, log)| offset.unwrap_or(log.log_start)).collect()
        }
        (None, StartAt::Earliest) => logs.iter().map(|log| log.log_start).collect(),
        (None, StartAt::Latest) => vec![i64::MAX; logs.len()],
        (None, StartAt::Offset(offset)) => vec![offset; logs.len()],
        (None, StartAt::FromEnd(records)) => look_up(admin, &logs, OffsetSpec::FromEnd(records)).await?,
        (None, StartAt::Timestamp(ms)) => look_up(admin, &logs, OffsetSpec::Timestamp(ms)).await?,
    };
    let trimmed = logs.iter().zip(&starts).filter(|(log, start)| **start < log.log_start).count();
    if trimmed > 0 {
        warnings.push(format!("in {}, the first records of the range were deleted", counted(trimmed, "partition")));
    }
    let ends = match resend.stop_at {
        StopAt::Never | StopAt::End => vec![i64::MAX; logs.len()],
        StopAt::Offset(offset) => vec![offset; logs.len()],
        StopAt::Timestamp(ms) => look_up(admin, &logs, OffsetSpec::Timestamp(ms)).await?,
    };
    let (mut spans, mut searched, mut held_up, mut cut) = (Vec::new(), 0, 0, 0);
    for ((log, start), end) in logs.iter().zip(starts).zip(ends) {
        let (start, wanted_end) = (start.max(log.log_start), end.min(log.high_watermark));
        let end = wanted_end.min(log.last_stable_offset).max(start);
        held_up += usize::from(end < wanted_end);
        cut += usize::from(wanted_end < log.high_watermark);
        searched += log.records.min(end.abs_diff(start));
        spans.push(Span { partition: log.partition, start, end });
    }
    if searched > SEARCHED_MAX {
        return Err(invalid(format!(
            "the range has about {searched} records, and at most {SEARCHED_MAX} are searched; choose a smaller range"
        )));
    }
    if held_up > 0 {
        let partitions = counted(held_up, "partition");
        warnings.push(format!("in {partitions}, the records from an open transaction on are left out"));
    }
    if cut > 0 && matches!(resend.stop_at, StopAt::Timestamp(_)) {
        let warning = "the range ends at the first record of the given time, so records that arrived late are left out";
        warnings.push(warning.to_owned());
    }
    Ok((spans, warnings))
}

async fn look_up(admin: &Admin, logs: &[OffsetInfo], at: OffsetSpec) -> Result<Vec<i64>> {
    let queries: Vec<_> = logs.iter().map(|log| (log.topic.as_str(), log.partition, at)).collect();
    Ok(admin.list_offsets(&queries).await?.iter().map(|found| found.offset).collect())
}

/// Fails for an unknown group: a mistyped name must not select everything.
async fn committed(admin: &Admin, group: &str, logs: &[OffsetInfo]) -> Result<Vec<Option<i64>>> {
    let offsets = admin.describe_group(group).await?.offsets;
    let offsets: HashMap<_, _> = offsets.iter().map(|it| ((it.topic.as_str(), it.partition), it.offset)).collect();
    Ok(logs.iter().map(|log| offsets.get(&(log.topic.as_str(), log.partition)).copied()).collect())
}
