//! Deletes the oldest records of a topic's partitions.

use std::collections::BTreeMap;

use flowstone_client::security::{Operation, Resource};
use flowstone_client::{ErrorCode, OffsetSpec};
use flowstone_notation::position::Until;
use futures::future::try_join_all;
use http::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::answers::ok;
use super::asking::{Id, given, not_empty};
use crate::call::Call;
use crate::failure::Failure;
use crate::route::Answer;

/// Maximum number of partitions that are trimmed at the same time.
const AT_ONCE: usize = 32;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Trim {
    #[serde(deserialize_with = "given")]
    to: Option<String>,
    #[serde(deserialize_with = "given")]
    partitions: Option<Vec<Id>>,
    #[serde(deserialize_with = "given")]
    offsets: Option<Vec<Exact>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Exact {
    partition: Id,
    offset: u64,
}

#[derive(Serialize)]
struct Trimmed {
    topic: String,
    partition: i32,
    from: i64,
    to: i64,
}

pub(super) async fn trim(call: Call) -> Answer {
    let (admin, topic, dry_run) = (call.admin()?, call.name("topic"), call.is_dry_run()?);
    let trim = call.json().await?;
    call.needs(Operation::Delete, &Resource::topic(topic))?;
    let ends = ends_by_partition(&call, trim).await?;
    let lookup = |until: &Until| match until {
        Until::Time(ms) => OffsetSpec::Timestamp(*ms),
        Until::End | Until::Offset(_) => OffsetSpec::End,
    };
    let queries: Vec<_> = ends.iter().map(|(partition, until)| (topic, *partition, lookup(until))).collect();

    // Every partition is checked before the first loses a record.
    let mut items = Vec::new();
    for (found, until) in admin.list_offsets(&queries).await?.into_iter().zip(ends.values()) {
        let (partition, from, end) = (found.partition, found.log_start, found.high_watermark);
        let to = if let Until::Offset(offset) = until { *offset } else { found.offset };
        if to > end {
            let message = format!("offset {to} is beyond the end of partition {partition}; choose {from} to {end}");
            return Err(Failure::new(ErrorCode::OffsetOutOfRange, message).with_status(StatusCode::CONFLICT));
        }
        items.push(Trimmed { topic: found.topic, partition, from, to: to.max(from) });
    }
    if dry_run {
        admin.describe_topic(topic).await?.check_may_trim()?;
    } else {
        for some in items.chunks_mut(AT_ONCE) {
            let trims: Vec<_> = some.iter().map(|item| admin.trim(topic, item.partition, item.to)).collect();
            let starts = try_join_all(trims).await?;
            some.iter_mut().zip(starts).for_each(|(item, start)| item.to = start);
        }
    }
    ok(&json!({ "items": items, "dry_run": dry_run }))
}

async fn ends_by_partition(call: &Call, trim: Trim) -> Result<BTreeMap<i32, Until>, Failure> {
    match trim {
        Trim { to: None, partitions: None, offsets: Some(offsets) } => {
            not_empty("offsets", &offsets)?;
            let end = |exact: &Exact| (exact.partition.0, Until::Offset(exact.offset.try_into().unwrap_or(i64::MAX)));
            let ends: BTreeMap<_, _> = offsets.iter().map(end).collect();
            if ends.len() < offsets.len() {
                return Err(Failure::invalid("`offsets` has a partition twice; give each once"));
            }
            Ok(ends)
        }
        Trim { to: Some(to), partitions, offsets: None } => {
            let until: Until = to.parse().map_err(|why| Failure::invalid(format!("`to` is not valid: {why}")))?;
            let partitions = match partitions {
                Some(partitions) => partitions,
                // The client's cache may not have partitions that were just added.
                None => {
                    let topic = call.admin()?.describe_topic(call.name("topic")).await?;
                    topic.partitions.iter().map(|it| Id(it.partition)).collect()
                }
            };
            not_empty("partitions", &partitions)?;
            Ok(partitions.into_iter().map(|partition| (partition.0, until)).collect())
        }
        _ => Err(Failure::invalid("give either `to`, perhaps with `partitions`, or `offsets`")),
    }
}
