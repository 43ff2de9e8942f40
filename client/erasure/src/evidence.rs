//! Asks every replica of one topic how far it has erased the keys, and checks a search against those erasures.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use flowstone_client::internal::combine_erasure;
use flowstone_client::keys::{ErasureState, ReplicaErasure};
use flowstone_client::{ErrorCode, Keys, Result};
use flowstone_protocol::pb;
use futures::future::join_all;

use crate::calls::{self, CALL_KEYS_MAX};
use crate::key::Key;
use crate::search::Search;

/// Maximum number of keys times partitions in one answer.
const STATUSES_MAX: usize = 50_000;

/// The end of each erasure, by its partition and the index of its key.
pub(crate) type Ends = BTreeMap<(i32, usize), i64>;

/// What the replicas of one topic know of the keys' erasures.
#[derive(Debug, Default)]
pub(crate) struct Evidence {
    /// The worst state of all keys, by partition and broker.
    pub(crate) replicas: BTreeMap<(i32, i32), ReplicaErasure>,
    /// The newest state of each erasure, by its partition and the index of its key.
    pub(crate) erasures: BTreeMap<(i32, usize), pb::ErasureStatus>,
    /// Whether a broker that has answered may still hand out a record.
    pub(crate) is_served: bool,
}

/// The numbers of records that the keys still have in a topic.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Remaining {
    /// Those that no erasure covers.
    pub(crate) missed: u64,
    /// Those that were written after their key's erasure.
    pub(crate) newer: u64,
}

/// What one replica has answered: the erasures by the index of their key, or why they are unknown.
type Told = std::result::Result<BTreeMap<usize, pb::ErasureStatus>, String>;

/// What one broker has answered, by partition.
type BrokerAnswer = Result<BTreeMap<i32, Told>>;

impl Evidence {
    /// `begun` has the erasures that are known to be committed. After a restart, replicas may not have applied them yet.
    pub(crate) async fn of(topic: &Keys, keys: &[Key], begun: &Ends) -> Result<Self> {
        let metadata = calls::metadata(topic).await?;
        let brokers: BTreeSet<i32> = metadata.partitions.iter().flat_map(|entry| entry.replicas.clone()).collect();
        let questions: Vec<_> = brokers.iter().map(|broker| ask_broker(topic, &metadata, *broker, keys)).collect();
        let mut answers: BTreeMap<i32, BrokerAnswer> = brokers.into_iter().zip(join_all(questions).await).collect();

        let mut evidence = Self::default();
        for entry in &metadata.partitions {
            let partition = entry.partition;
            let mut replicas = Vec::new();
            for (broker, answer) in &mut answers {
                if entry.replicas.contains(broker) {
                    replicas.push((*broker, take_partition(answer, partition)?));
                }
            }
            for key in 0..keys.len() {
                evidence.add(partition, key, &replicas, begun.get(&(partition, key)).copied());
            }
        }
        Ok(evidence)
    }

    /// Adds what the replicas of one partition say of one key. Each replica comes with its broker.
    fn add(&mut self, partition: i32, key: usize, replicas: &[(i32, Told)], begun_end: Option<i64>) {
        let mut statuses = Vec::new();
        for (broker, told) in replicas {
            statuses.push((*broker, status_of(told, partition, key, begun_end)));
        }

        let known: Vec<_> = statuses.iter().map(|(_, status)| status).filter(|status| status.end.is_some()).collect();
        self.is_served |= known.iter().any(|status| !status.is_hidden);
        if let Some(newest) = known.into_iter().max_by_key(|status| (status.end, status.last_index)) {
            self.erasures.insert((partition, key), newest.clone());
        }

        let Some(erasure) = combine_erasure(vec![statuses]) else { return };
        for replica in erasure.replicas {
            let worst = self.replicas.entry((partition, replica.broker)).or_insert_with(|| replica.clone());
            worst.end = worst.end.max(replica.end);
            worst.disk = worst.disk.max(replica.disk);
            worst.index = worst.index.max(replica.index);
            worst.archive = worst.archive.max(replica.archive);
            worst.tombstone = worst.tombstone.max(replica.tombstone);
            worst.problem = worst.problem.take().or(replica.problem);
        }
    }

    /// Says what still has the records; `None` if they are gone.
    pub(crate) fn awaited(&self) -> Option<String> {
        if self.replicas.values().all(|replica| replica.records() == ErasureState::Done) {
            return None;
        }

        let is_behind = |replica: &&ReplicaErasure| replica.disk.max(replica.index) != ErasureState::Done;
        let behind: Vec<_> = self.replicas.values().filter(is_behind).collect();
        let mut awaited = match behind.len() {
            0 => "the archive".to_owned(),
            1 => "1 replica".to_owned(),
            count => format!("{count} replicas"),
        };

        let problem = behind.iter().find_map(|replica| Some((replica.broker, replica.problem.as_ref()?)));
        if let Some((broker, problem)) = problem {
            awaited += &format!(" (broker {broker}: {problem})");
        }
        Some(awaited)
    }

    /// Sorts the records that `search` has found into the missed and the newer ones.
    pub(crate) async fn remaining(&self, search: &Search) -> Result<Remaining> {
        let mut found = 0;
        let mut missed = 0;
        for (partition, searched) in (0..).zip(&search.partitions) {
            found += searched.erased_hits().map(|(_, hit)| hit.records).sum::<u64>();
            missed += self.missed_in(search, partition).await?;
        }
        Ok(Remaining { missed, newer: found.saturating_sub(missed) })
    }

    async fn missed_in(&self, search: &Search, partition: i32) -> Result<u64> {
        let searched = &search.partitions[partition as usize];
        let mut missed = 0;

        // An erasure of a key's text may have left its other forms. Only their offsets can tell.
        let mut stored_by_end: BTreeMap<i64, Vec<Bytes>> = BTreeMap::new();
        for (stored, hit) in searched.erased_hits() {
            match self.end_of(partition, hit.key) {
                Some(end) => stored_by_end.entry(end).or_default().push(stored.clone()),
                None => missed += hit.records,
            }
        }

        for (end, stored) in stored_by_end {
            missed += search.count_below(partition, stored, end).await?;
        }
        Ok(missed)
    }

    /// Returns the end of a key's erasure, if that has found records.
    fn end_of(&self, partition: i32, key: usize) -> Option<i64> {
        let erasure = self.erasures.get(&(partition, key))?;
        if had_records(erasure) { erasure.end } else { None }
    }
}

/// Returns whether an erasure has found records. If they were not counted, the second step for its tombstone tells.
pub(crate) fn had_records(erasure: &pb::ErasureStatus) -> bool {
    match erasure.records {
        Some(records) => records > 0,
        // No replica has applied it yet, so it may have.
        None if erasure.index == 0 => true,
        // STORED(0.3.0): Its erasures have no count of their records.
        None => erasure.tombstone_until.is_some() || erasure.last_index > erasure.index,
    }
}

/// Takes one replica out of its broker's answer. A broker that has failed makes it unknown, unless it has refused the user.
fn take_partition(answer: &mut BrokerAnswer, partition: i32) -> Result<Told> {
    match answer {
        Ok(replicas) => Ok(replicas.remove(&partition).unwrap_or_else(|| Err("the replica is not open".to_owned()))),
        Err(error) if error.code() == ErrorCode::PermissionDenied => Err(error.clone()),
        Err(error) => Ok(Err(error.message().to_owned())),
    }
}

/// Returns one replica's state of one key. If it lacks the erasure that ends at `begun_end`, that one is pending there.
fn status_of(told: &Told, partition: i32, key: usize, begun_end: Option<i64>) -> pb::ErasureStatus {
    let erasures = match told {
        Ok(erasures) => erasures,
        Err(problem) => return pb::ErasureStatus { partition, problem: problem.clone(), ..Default::default() },
    };
    match erasures.get(&key) {
        Some(status) if status.end >= begun_end => pb::ErasureStatus { partition, is_known: true, ..status.clone() },
        _ => pb::ErasureStatus { partition, is_known: true, end: begun_end, ..Default::default() },
    }
}

async fn ask_broker(topic: &Keys, metadata: &pb::TopicMetadata, broker: i32, keys: &[Key]) -> BrokerAnswer {
    let keys_per_call = (STATUSES_MAX / metadata.partitions.len().max(1)).clamp(1, CALL_KEYS_MAX);
    let listed = listed_bytes(keys);

    let mut replicas: BTreeMap<i32, Told> = BTreeMap::new();
    for asked in listed.chunks(keys_per_call) {
        let keys = asked.iter().map(|(_, bytes)| bytes.clone()).collect();
        let request = pb::DescribeErasuresRequest { topic_id: metadata.topic_id.clone(), keys };
        for replica in topic.call_broker(broker, &request).await?.replicas {
            let told = replicas.entry(replica.partition).or_insert(Ok(BTreeMap::new()));
            add_answer(told, replica, asked);
        }
    }
    Ok(replicas)
}

/// Returns the bytes under which a replica may list the keys' erasures, each with the index of its key.
fn listed_bytes(keys: &[Key]) -> Vec<(usize, Bytes)> {
    let mut listed: Vec<(usize, Bytes)> = keys.iter().map(|key| key.bytes.clone()).enumerate().collect();

    // An erasure of exact bytes is listed under these, and not under canonical JSON.
    for (index, key) in keys.iter().enumerate() {
        if key.given != key.bytes {
            listed.push((index, key.given.clone()));
        }
    }
    listed
}

/// Adds a replica's answer about the keys `asked` to its earlier ones. Of two erasures of a key, the later one counts.
fn add_answer(told: &mut Told, replica: pb::ReplicaErasures, asked: &[(usize, Bytes)]) {
    if !replica.is_known {
        *told = Err(replica.problem);
        return;
    }
    let Ok(erasures) = told else { return };

    for status in replica.erasures {
        let Some((key, _)) = asked.get(status.key as usize) else { continue };
        let is_latest = erasures.get(key).is_none_or(|other| other.index < status.index && other.end <= status.end);
        if is_latest {
            erasures.insert(*key, status);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replica_is_done_only_with_the_latest_erasure_of_every_key() {
        let done = pb::ErasureStatus { end: Some(9), is_disk_done: true, is_index_done: true, ..Default::default() };
        let pending = pb::ErasureStatus { is_disk_done: false, ..done.clone() };
        for (first, begun, is_awaited) in [
            (Some(&done), Some(9), false),
            (None, None, false),
            (Some(&pending), None, true),
            (Some(&done), Some(12), true),
            (None, Some(9), true),
        ] {
            let told = first.map(|first| (0, first.clone())).into_iter().chain([(1, done.clone())]).collect();
            let replicas = [(1, Ok(told))];

            let mut evidence = Evidence::default();
            evidence.add(0, 0, &replicas, begun);
            evidence.add(0, 1, &replicas, None);
            assert_eq!(evidence.awaited().is_some(), is_awaited, "{first:?} after {begun:?}");
        }
    }
}
