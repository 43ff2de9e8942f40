//! Reads a bounded sample of a topic's keys.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, timeout_at};

use super::judge::Sample;
use crate::cluster::Cluster;
use crate::cluster::metadata::TopicInfo;
use crate::consumer::{ConsumerBuilder, Cursor, Isolation};
use crate::error::{Error, ErrorCode, Result};
use crate::offsets::{OffsetInfo, OffsetSpec, list_offsets};

const PARTITIONS_MAX: usize = 16;
/// Limits of what is read at one end of one partition: offsets, different keys, and bytes. The last batch may exceed
/// the bytes.
const OFFSETS_MAX: i64 = 256;
const KEYS_MAX: usize = 32;
const BYTES_MAX: usize = 1 << 20;

/// Which records of a partition are read. The oldest ones may have to be loaded from the archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ends {
    Newest,
    Both,
}

/// The reading of one partition.
struct Reading {
    /// The last range is being read.
    ranges: Vec<Range<i64>>,
    keys: usize,
    bytes: usize,
}

/// Samples the keys of `topic` for `within` at most. Partitions that fail or are slow are counted as unread.
///
/// # Errors
/// The user may not read the topic.
pub(crate) async fn sample(cluster: &Arc<Cluster>, topic: &TopicInfo, ends: Ends, within: Duration) -> Result<Sample> {
    let began = Instant::now();
    let (filled, mut unread) = filled_partitions(cluster, topic, began + within / 2).await?;
    // Aborted records show their producer's partitioner too, and an open transaction must not hold the sample up.
    let builder = ConsumerBuilder::new(cluster.clone()).isolation(Isolation::ReadUncommitted);
    let mut reader = builder.prefetch_bytes(BYTES_MAX).reader()?;
    let at = |offset| Cursor { offset, leader_epoch: -1 };
    let (mut readings, mut keys) = (BTreeMap::new(), BTreeSet::new());
    let chosen = filled.len().min(PARTITIONS_MAX);
    for number in 0..chosen {
        let info = &filled[number * filled.len() / chosen];
        let newest = (info.high_watermark - OFFSETS_MAX).max(info.log_start)..info.high_watermark;
        let oldest = info.log_start..(info.log_start + OFFSETS_MAX).min(newest.start);
        reader.add(&topic.name, info.partition, at(newest.start)).await?;
        let ranges = if ends == Ends::Both && !oldest.is_empty() { vec![oldest, newest] } else { vec![newest] };
        readings.insert(info.partition, Reading { ranges, keys: 0, bytes: 0 });
    }
    while !readings.is_empty() {
        let fetched = match timeout_at(began + within, reader.next()).await {
            Ok(Ok(fetched)) => fetched,
            Ok(Err(error)) if is_denial(&error) => return Err(error),
            Ok(Err(error)) => {
                let Some(partition) = error.partition() else { break };
                unread += usize::from(readings.remove(&partition).is_some());
                continue;
            }
            Err(_) => break,
        };
        let partition = fetched.batch.partition();
        let Some(reading) = readings.get_mut(&partition) else { continue };
        // librdkafka sends empty keys to any partition.
        for key in fetched.batch.iter().filter_map(|record| record.key_bytes()).filter(|key| !key.is_empty()) {
            if reading.keys == KEYS_MAX {
                break;
            }
            reading.keys += usize::from(keys.insert((partition, key.to_vec())));
        }
        reading.bytes += fetched.batch.memory_bytes();
        let has_enough = reading.keys == KEYS_MAX || reading.bytes >= BYTES_MAX;
        if reading.ranges.pop_if(|range| has_enough || fetched.next.offset >= range.end).is_none() {
            continue;
        }
        (reading.keys, reading.bytes) = (0, 0);
        match reading.ranges.last().map(|range| range.start) {
            Some(start) => reader.add(&topic.name, partition, at(start)).await?,
            None => {
                reader.remove(&topic.name, partition);
                readings.remove(&partition);
            }
        }
    }
    Ok(Sample { keys: keys.into_iter().collect(), unread: unread + readings.len() })
}

/// Returns the partitions that have records, in their order, and the number of those whose leaders did not answer.
async fn filled_partitions(
    cluster: &Arc<Cluster>,
    topic: &TopicInfo,
    deadline: Instant,
) -> Result<(Vec<OffsetInfo>, usize)> {
    let mut by_leader: BTreeMap<i32, Vec<(&str, i32, OffsetSpec)>> = BTreeMap::new();
    for (partition, leader) in (0..).zip(&topic.leaders) {
        if let Some(leader) = leader {
            by_leader.entry(*leader).or_default().push((&*topic.name, partition, OffsetSpec::End));
        }
    }
    let mut asked = Vec::new();
    for queries in by_leader.values() {
        asked.push(timeout_at(deadline, list_offsets(cluster, queries, false)));
    }
    let mut found = Vec::new();
    for answer in join_all(asked).await {
        match answer {
            Ok(Ok(infos)) => found.extend(infos),
            Ok(Err(error)) if is_denial(&error) => return Err(error),
            Ok(Err(_)) | Err(_) => {}
        }
    }
    let unread = topic.leaders.len().saturating_sub(found.len());
    found.retain(|info| info.records > 0 && info.log_start < info.high_watermark);
    found.sort_by_key(|info| info.partition);
    Ok((found, unread))
}

fn is_denial(error: &Error) -> bool {
    matches!(error.code(), ErrorCode::PermissionDenied | ErrorCode::Unauthenticated)
}
