//! Finds the values that lie outside their key's own partition, so that tombstones can follow them.
//!
//! A tombstone deletes only in its partition. But Kafka's clients disagree about a key's partition, and new partitions
//! move keys. Sending it to all partitions would be wrong: a reader of several partitions may get such a copy after
//! the key's next value, and would delete that.

use std::collections::{BTreeSet, HashMap};
use std::hash::{BuildHasher, RandomState};
use std::ops::ControlFlow;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use bytes::Bytes;

use crate::cluster::Cluster;
use crate::cluster::metadata::TopicInfo;
use crate::consumer::RecordRef;
use crate::error::Result;
use crate::locked;
use crate::offsets::{OffsetSpec, list_offsets};
use crate::placement::KeyPartitioner;
use crate::scan::Scan;

/// Maximum number of strays that are remembered of one topic. A partition with further ones gets every tombstone.
const STRAYS_MAX: usize = 1 << 20;

/// What decides a key's own partition: the topic's id, its partitioner and its number of partitions.
type Layout = (Bytes, KeyPartitioner, i32);

/// What has been read of each topic. The outer lock is held only to find a topic, and the inner one while it is read.
#[derive(Default)]
pub(crate) struct Strays(Mutex<HashMap<Arc<str>, Arc<tokio::sync::Mutex<Seen>>>>);

#[derive(Default)]
struct Seen {
    layout: Layout,
    /// For each partition, the offset up to which it was read.
    read_to: Vec<i64>,
    /// All values that were stored before this time have been read.
    complete_at: Option<Instant>,
    /// The hash of each stray key, with a partition that has had a value of it. A collision costs a needless tombstone.
    found: BTreeSet<(u64, i32)>,
    /// The partitions with strays for which `found` had no space.
    crowded: BTreeSet<i32>,
    hasher: RandomState,
}

impl Strays {
    /// Returns the partitions, other than its own, in which `key` has got a value before the time `stored_before`. The
    /// first call reads the whole topic, and later ones what is new. A cancelled call loses no progress.
    pub(crate) async fn partitions_of(
        &self,
        cluster: &Arc<Cluster>,
        topic: &TopicInfo,
        key: &[u8],
        stored_before: Instant,
    ) -> Result<BTreeSet<i32>> {
        let seen = Arc::clone(locked(&self.0).entry(topic.name.clone()).or_default());
        let mut seen = seen.lock().await;
        let layout = (topic.id.clone(), topic.partitioner, topic.partition_count());
        if seen.layout != layout {
            *seen = Seen { layout, read_to: vec![0; topic.leaders.len()], ..Seen::default() };
        }
        if seen.complete_at.is_none_or(|at| at <= stored_before) {
            seen.catch_up(cluster, topic).await?;
        }
        let (hash, own) = (seen.hasher.hash_one(key), topic.partitioner.partition(key, topic.partition_count()));
        let found = seen.found.range((hash, 0)..=(hash, i32::MAX)).map(|(_, partition)| partition);
        Ok(found.chain(&seen.crowded).copied().filter(|partition| *partition != own).collect())
    }
}

impl Seen {
    async fn catch_up(&mut self, cluster: &Arc<Cluster>, topic: &TopicInfo) -> Result<()> {
        let (began, count) = (Instant::now(), topic.partition_count());
        let ends: Vec<_> = (0..count).map(|partition| (&*topic.name, partition, OffsetSpec::End)).collect();
        // An open transaction may still commit its values.
        let mut scan = Scan::exhaustive(cluster)?;
        for log in list_offsets(cluster, &ends, true).await? {
            let (partition, read_to) = (log.partition, &mut self.read_to[log.partition as usize]);
            // A log that has lost its end is read again.
            let from = if *read_to <= log.high_watermark { log.log_start.max(*read_to) } else { log.log_start };
            let mut visit = |record: RecordRef<'_>| {
                if let (Some(key), Some(_)) = (record.key_bytes(), record.value_bytes())
                    && topic.partitioner.partition(key, count) != partition
                {
                    let stray = (self.hasher.hash_one(key), partition);
                    if self.found.len() < STRAYS_MAX {
                        self.found.insert(stray);
                    } else if !self.found.contains(&stray) {
                        self.crowded.insert(partition);
                    }
                }
                *read_to = record.offset() + 1;
                ControlFlow::Continue(())
            };
            scan.read(&topic.name, partition, from..log.high_watermark, &mut visit).await?;
            *read_to = log.high_watermark;
        }
        self.complete_at = Some(began);
        Ok(())
    }
}
