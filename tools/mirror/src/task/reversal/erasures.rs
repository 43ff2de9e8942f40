//! Finds the former source's erasures that a promoted topic has missed, and repeats them there.
//!
//! An erasure must not take the records of a key that is in use again. So one that was ordered before the promotion
//! covers only the records that the promoted topic has copied. A later one covers all that it has.

use std::collections::BTreeMap;

use bytes::Bytes;
use flowstone_client::admin::TopicDescription;
use flowstone_client::{Client, OffsetSpec};
use flowstone_protocol::{Offset, TopicId, pb};
use flowstone_storage::{ErasureChange, KeyHash};

use super::findings::{MissedErasures, MissedInPartition};
use super::{letters, logs};
use crate::source::Topic;
use crate::task::erasure_lists::{id_bytes, read_list};

/// The two clusters, and the two topics.
#[derive(Clone, Copy)]
pub(super) struct Sides<'a> {
    pub(super) former: &'a Client,
    pub(super) former_topic: &'a str,
    /// The promoted cluster, or why its client ports cannot be used.
    pub(super) promoted: Result<&'a Client, &'a str>,
    pub(super) promoted_topic: &'a Topic,
    /// The id of the topic that the promoted one has copied.
    pub(super) promoted_from: &'a Bytes,
}

/// A partition's erasures: for the hash of each key, the offset below which it has lost its records.
pub(super) struct Erased(BTreeMap<Bytes, i64>);

impl Erased {
    pub(super) fn covers(&self, key: &[u8], offset: Offset) -> bool {
        self.0.get(&KeyHash::of(key).0[..]).is_some_and(|end| offset.get() < *end)
    }

    fn has(&self, erasure: &pb::ErasedHash) -> bool {
        self.0.get(&erasure.hash).is_some_and(|end| *end >= erasure.end)
    }
}

/// The committed records of one key in the promoted partition.
struct Found {
    key: Bytes,
    records: u64,
    last: Offset,
}

impl Sides<'_> {
    /// Returns the erasures of the former source's topic `own` that the promoted topic lacks.
    pub(super) async fn missed(self, own: &TopicDescription) -> MissedErasures {
        let mut missed = MissedErasures::default();
        missed.unknown = self.find_missed(own, &mut missed.partitions).await.err();
        missed
    }

    async fn find_missed(self, own: &TopicDescription, missed: &mut Vec<MissedInPartition>) -> Result<(), String> {
        let own_id: TopicId = own.topic_id.parse().map_err(|_| "the topic's id is malformed".to_owned())?;
        let shared_partitions = own.partitions.len().min(self.promoted_topic.partitions.len());

        let mut lists = Vec::new();
        for partition in 0..shared_partitions as i32 {
            let list = read_list(self.former, self.former_topic, own_id, partition).await?;
            lists.extend((!list.is_empty()).then_some((partition, list)));
        }
        if lists.is_empty() {
            return Ok(());
        }

        let promoted = self.promoted?.admin().describe_topic(&self.promoted_topic.name).await;
        let promoted = promoted.map_err(|error| error.to_string())?;
        for (partition, mut erasures) in lists {
            let copied_end = copied_end(&promoted, partition)?;
            let erased = self.of_promoted(partition).await?;
            for erasure in &mut erasures {
                erasure.end = erasure.end.min(copied_end);
            }
            erasures.retain(|erasure| !erased.has(erasure));

            let promoted_at_ms = promoted.mirror.as_ref().and_then(|origin| origin.promoted_at_ms);
            erasures.retain(|erasure| erasure.end > 0 || is_after(erasure, promoted_at_ms));
            if !erasures.is_empty() {
                missed.push(MissedInPartition { partition, promoted_at_ms, erasures });
            }
        }
        Ok(())
    }

    /// Returns the erasures of a promoted partition.
    pub(super) async fn of_promoted(self, partition: i32) -> Result<Erased, String> {
        let list = read_list(self.promoted?, &self.promoted_topic.name, self.promoted_topic.id, partition).await?;
        Ok(Erased(list.into_iter().map(|erasure| (erasure.hash, erasure.end)).collect()))
    }

    /// Begins the `missed` erasures in the promoted topic.
    pub(super) async fn repeat(self, missed: &MissedErasures) -> Result<(), String> {
        if missed.partitions.is_empty() {
            return Ok(());
        }
        let (client, topic) = (self.promoted?, &*self.promoted_topic.name);
        let mut bounds = letters::Bounds::new();
        for missed in &missed.partitions {
            for erasure in &missed.erasures {
                let bound = if is_after(erasure, missed.promoted_at_ms) { i64::MAX } else { erasure.end };
                bounds.insert((missed.partition, erasure.hash.clone()), bound);
            }
        }
        // The letters come first: once the topic has an erasure, a repeated command no longer finds it missing.
        letters::erase(client, topic, bounds.clone()).await?;

        for missed in &missed.partitions {
            let (mut found, end) = self.search(missed).await?;

            // An ordinary erasure writes a tombstone, which tells consumers. It needs the key, and takes all its records.
            let mut whole = Vec::new();
            let mut bounded = Vec::new();
            for erasure in &missed.erasures {
                let bound = if is_after(erasure, missed.promoted_at_ms) { end.get() } else { erasure.end };
                match found.remove(&erasure.hash) {
                    Some(Found { key, records, last }) if last.get() < bound => {
                        whole.push(pb::KeyToErase { key, records, ..Default::default() });
                    }
                    _ => bounded.push(pb::ErasedHash { end: bound, has_tombstone: false, ..erasure.clone() }),
                }
            }
            bounded.retain(|erasure| erasure.end > 0);

            letters::erase_keys(client, (topic, &id_bytes(self.promoted_topic.id)), missed.partition, &whole).await?;
            self.erase_below(missed.partition, &bounded).await?;
        }
        // A queue may have written a letter meanwhile.
        letters::erase(client, topic, bounds).await
    }

    /// Reads the promoted partition. Returns the keys of the missed erasures by their hashes, and how far it has read.
    async fn search(self, missed: &MissedInPartition) -> Result<(BTreeMap<Bytes, Found>, Offset), String> {
        let client = self.promoted?;
        let topic = &*self.promoted_topic.name;
        let listed = client.admin().list_offsets(&[(topic, missed.partition, OffsetSpec::End)]).await;
        let log = listed.map_err(|error| error.to_string())?.pop().ok_or("the partition does not tell its end")?;

        let wanted: BTreeMap<&[u8], &Bytes> =
            missed.erasures.iter().map(|erasure| (&erasure.hash[..], &erasure.hash)).collect();
        let mut found = BTreeMap::new();
        let mut offsets = Offset::new(log.log_start)..Offset::new(log.last_stable_offset);
        while !offsets.is_empty() {
            let part = logs::read(client, topic, missed.partition, offsets.clone()).await?;
            offsets.start = part.offsets.end;

            for record in &part.records {
                let Some(key) = record.key.as_deref() else { continue };
                let Some(&hash) = wanted.get(&KeyHash::of(key).0[..]) else { continue };
                // A slice would keep the whole fetch in memory.
                let first = || Found { key: Bytes::copy_from_slice(key), records: 0, last: record.offset };
                let of_key = found.entry(hash.clone()).or_insert_with(first);
                of_key.records += 1;
                of_key.last = record.offset;
            }
        }
        Ok((found, offsets.end))
    }

    async fn erase_below(self, partition: i32, erasures: &[pb::ErasedHash]) -> Result<(), String> {
        let admin = self.promoted?.admin();
        for erasures in erasures.chunks(ErasureChange::KEYS_MAX) {
            let request = pb::RepeatErasuresRequest {
                topic_id: id_bytes(self.promoted_topic.id),
                partition,
                source_topic_id: self.promoted_from.clone(),
                erasures: erasures.to_vec(),
                allows_promoted: true,
                ..Default::default()
            };
            let answer = admin.call_leader(&self.promoted_topic.name, partition, &request).await;

            if answer.map_err(|error| error.to_string())?.indexes.contains(&0) {
                return Err(format!("partition {partition} has not begun all of them"));
            }
        }
        Ok(())
    }
}

/// Returns whether `erasure` is known to have been ordered after the promotion.
fn is_after(erasure: &pb::ErasedHash, promoted_at_ms: Option<i64>) -> bool {
    erasure.begun_at.zip(promoted_at_ms).is_some_and(|(begun_at, promoted_at)| begun_at > promoted_at)
}

/// Returns where the copied records of a promoted partition end.
fn copied_end(promoted: &TopicDescription, partition: i32) -> Result<i64, String> {
    let stored = promoted.mirror.as_ref().and_then(|origin| *origin.copied_ends.get(partition as usize)?);
    let described = promoted.partitions.get(partition as usize).filter(|described| described.error.is_none());
    let present = described.ok_or_else(|| format!("its partition {partition} does not answer"))?.high_watermark;
    // STORED(0.4.0): Its promotions have not stored that end, so all records may be copies.
    Ok(stored.unwrap_or(present).min(present))
}
