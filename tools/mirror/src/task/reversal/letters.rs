//! Erases the dead letters that a promoted cluster has written for jobs whose erasure it had missed.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use flowstone_client::{Client, OffsetSpec};
use flowstone_protocol::{Offset, Record, pb};
use flowstone_storage::{ErasureChange, KeyHash};

use super::logs;

/// The erased records of one topic: for a partition and the hash of a key, the offset below which they lie.
pub(super) type Bounds = BTreeMap<(i32, Bytes), i64>;

/// The records of one key in a partition of a dead-letter topic.
#[derive(Default)]
struct Letters {
    erased: u64,
    others: u64,
}

/// Erases the letters of the records of `topic` within `bounds`, and the letters of those letters.
pub(super) async fn erase(client: &Client, topic: &str, bounds: Bounds) -> Result<(), String> {
    let mut unvisited = vec![(topic.to_owned(), bounds)];
    while let Some((topic, bounds)) = unvisited.pop() {
        let keys = client.keys(&topic);
        let topic_id = keys.metadata().await.map_err(|error| error.to_string())?.topic_id;
        let described = keys.call_leader(0, &pb::DescribeErasuresRequest { topic_id, keys: Vec::new() }).await;
        for letters in described.map_err(|error| error.to_string())?.dead_letter_topics {
            let erased = erase_in(client, &letters, (&topic, &bounds)).await;
            let erased = erased.map_err(|why| format!("dead letters of erased keys may stay in {letters}: {why}"))?;
            unvisited.extend((!erased.is_empty()).then_some((letters, erased)));
        }
    }
    Ok(())
}

/// Erases the letters of `jobs` in the topic `letters`, and returns their own bounds.
async fn erase_in(client: &Client, letters: &str, jobs: (&str, &Bounds)) -> Result<Bounds, String> {
    let metadata = client.keys(letters).metadata().await.map_err(|error| error.to_string())?;
    let mut erased = Bounds::new();
    for partition in 0..metadata.partitions.len() as i32 {
        let (found, end) = search(client, letters, partition, jobs).await?;
        let mut keys = Vec::new();
        for (key, Letters { erased: records, others }) in found.into_iter().filter(|(_, found)| found.erased > 0) {
            // An erasure takes all records of a key in a partition.
            if others > 0 {
                return Err(format!(
                    "partition {partition} also has newer or foreign letters with such a key; retry or save those, and \
                     run `flowstone key erase` for that topic"
                ));
            }
            erased.insert((partition, hash(&key)), end.get());
            keys.push(pb::KeyToErase { key, records, ..Default::default() });
        }
        erase_keys(client, (letters, &metadata.topic_id), partition, &keys).await?;
    }
    Ok(erased)
}

/// Reads a partition of `letters`. Returns the keys that are erased among the `jobs`, and how far it has read.
async fn search(
    client: &Client,
    letters: &str,
    partition: i32,
    jobs: (&str, &Bounds),
) -> Result<(BTreeMap<Bytes, Letters>, Offset), String> {
    let listed = client.admin().list_offsets(&[(letters, partition, OffsetSpec::End)]).await;
    let log = listed.map_err(|error| error.to_string())?.pop().ok_or("the partition does not tell its end")?;
    let hashes: BTreeSet<&Bytes> = jobs.1.keys().map(|(_, hash)| hash).collect();

    let mut found = BTreeMap::<Bytes, Letters>::new();
    let mut offsets = Offset::new(log.log_start)..Offset::new(log.last_stable_offset);
    while !offsets.is_empty() {
        let part = logs::read(client, letters, partition, offsets.clone()).await?;
        offsets.start = part.offsets.end;
        for record in part.records.iter().filter(|record| !record.is_erasure()) {
            let Some(key) = record.key.as_deref().filter(|key| hashes.contains(&hash(key))) else { continue };
            let of_key = found.entry(Bytes::copy_from_slice(key)).or_default();
            match is_letter_of(record, key, jobs) {
                Some(true) => of_key.erased += 1,
                _ => of_key.others += 1,
            }
        }
    }
    Ok((found, offsets.end))
}

/// Returns whether `record` is the letter of an erased job; `None` if it is no letter.
fn is_letter_of(record: &Record, key: &[u8], (topic, bounds): (&str, &Bounds)) -> Option<bool> {
    let header = |name: &str| {
        let (_, value) = record.headers.iter().rfind(|(other, _)| other[..] == *name.as_bytes())?;
        std::str::from_utf8(value.as_deref()?).ok()
    };
    let partition: i32 = header("__dlq.errors.partition")?.parse().ok()?;
    let offset: i64 = header("__dlq.errors.offset")?.parse().ok()?;
    Some(header("__dlq.errors.topic")? == topic && offset < *bounds.get(&(partition, hash(key)))?)
}

fn hash(key: &[u8]) -> Bytes {
    Bytes::copy_from_slice(&KeyHash::of(key).0)
}

/// Erases all records of `keys` in a partition of the topic with this name and id.
pub(super) async fn erase_keys(
    client: &Client,
    (topic, topic_id): (&str, &Bytes),
    partition: i32,
    keys: &[pb::KeyToErase],
) -> Result<(), String> {
    for keys in keys.chunks(ErasureChange::KEYS_MAX) {
        let topic_id = topic_id.clone();
        let request = pb::EraseKeysRequest { topic_id, partition, keys: keys.to_vec(), ..Default::default() };
        let answer = client.admin().call_leader(topic, partition, &request).await;

        let results = answer.map_err(|error| error.to_string())?.keys;
        if let Some(error) = results.into_iter().find_map(|result| result.error) {
            return Err(error.message);
        }
    }
    Ok(())
}
