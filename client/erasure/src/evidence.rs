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

#[derive(Debug, Default)]
pub(crate) struct Evidence {
    /// By partition and broker.
    pub(crate) replicas: BTreeMap<(i32, i32), ReplicaErasure>,
    /// The newest state of each erasure, by its partition and the index of its key.
    pub(crate) erasures: BTreeMap<(i32, usize), pb::ErasureStatus>,
    /// Whether a broker that has answered may still hand out a record.
    pub(crate) is_served: bool,
}

/// What one replica has answered: the erasures by the index of their key, or why they are unknown.
type Told = std::result::Result<BTreeMap<usize, pb::ErasureStatus>, String>;

impl Evidence {
    /// `begun` has the erasures that are known to be committed. After a restart, replicas may not have applied them yet.
    pub(crate) async fn of(topic: &Keys, keys: &[Key], begun: &Ends) -> Result<Self> {
        let metadata = calls::metadata(topic).await?;
        let brokers: BTreeSet<i32> = metadata.partitions.iter().flat_map(|of| of.replicas.clone()).collect();
        let asking: Vec<_> = brokers.iter().map(|broker| ask(topic, &metadata, *broker, keys)).collect();
        let mut answers: BTreeMap<_, _> = brokers.into_iter().zip(join_all(asking).await).collect();
        let mut evidence = Self::default();
        for of in &metadata.partitions {
            let mut replicas = Vec::new();
            for (broker, answer) in answers.iter_mut().filter(|(broker, _)| of.replicas.contains(broker)) {
                let told = match answer {
                    Ok(all) => all.remove(&of.partition).unwrap_or_else(|| Err("the replica is not open".to_owned())),
                    Err(error) if error.code() == ErrorCode::PermissionDenied => return Err(error.clone()),
                    Err(error) => Err(error.message().to_owned()),
                };
                replicas.push((*broker, told));
            }
            for key in 0..keys.len() {
                evidence.add(of.partition, key, &replicas, begun.get(&(of.partition, key)).copied());
            }
        }
        Ok(evidence)
    }

    fn add(&mut self, partition: i32, key: usize, replicas: &[(i32, Told)], begun: Option<i64>) {
        let status = |told: &Told| match told.as_ref().map(|erasures| erasures.get(&key)) {
            Ok(Some(status)) if status.end >= begun => {
                pb::ErasureStatus { partition, is_known: true, ..status.clone() }
            }
            Ok(_) => pb::ErasureStatus { partition, is_known: true, end: begun, ..Default::default() },
            Err(problem) => pb::ErasureStatus { partition, problem: problem.clone(), ..Default::default() },
        };
        let answers: Vec<_> = replicas.iter().map(|(broker, told)| (*broker, status(told))).collect();
        let known = || answers.iter().map(|(_, status)| status).filter(|status| status.end.is_some());
        self.is_served |= known().any(|status| !status.is_hidden);
        if let Some(newest) = known().max_by_key(|status| (status.end, status.last_index)) {
            self.erasures.insert((partition, key), newest.clone());
        }
        for replica in combine_erasure(vec![answers]).map(|erasure| erasure.replicas).unwrap_or_default() {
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
        self.replicas.values().find(|it| it.records() != ErasureState::Done)?;
        let behind: Vec<_> = self.replicas.values().filter(|it| it.disk.max(it.index) != ErasureState::Done).collect();
        let problem = behind.iter().find_map(|it| Some(format!(" (broker {}: {})", it.broker, it.problem.as_ref()?)));
        Some(match behind.len() {
            0 => "the archive".to_owned(),
            1 => format!("1 replica{}", problem.unwrap_or_default()),
            count => format!("{count} replicas{}", problem.unwrap_or_default()),
        })
    }

    /// Returns how many records of `search` no erasure covers, and how many were written after their key's erasure.
    pub(crate) async fn missed_and_newer(&self, search: &Search) -> Result<(u64, u64)> {
        let (mut all, mut missed) = (0, 0);
        for (of, partition) in search.partitions.iter().zip(0..) {
            // An erasure of a key's text may have left its other forms. Only their offsets can tell.
            let mut by_end: BTreeMap<i64, Vec<Bytes>> = BTreeMap::new();
            for (stored, hit) in of.hits.iter().filter(|(_, hit)| of.erases(hit.key)) {
                all += hit.records;
                match self.erasures.get(&(partition, hit.key)).filter(|it| had_records(it)).and_then(|it| it.end) {
                    Some(_) if of.is_from_index && *stored == search.keys[hit.key].given => {}
                    Some(end) if !of.is_from_index => by_end.entry(end).or_default().push(stored.clone()),
                    _ => missed += hit.records,
                }
            }
            for (end, keys) in by_end {
                let topic_id = search.topic_id.clone();
                let mut request =
                    pb::FindKeysRequest { topic_id, partition, keys, end: Some(end), ..Default::default() };
                loop {
                    let page = search.topic.call_leader(partition, &request).await?;
                    missed += page.keys.iter().map(|found| found.records).sum::<u64>();
                    if page.next >= page.end {
                        break;
                    }
                    request.from = page.next;
                }
            }
        }
        Ok((missed, all.saturating_sub(missed)))
    }
}

/// Returns whether an erasure has found records. If they were not counted, the second step for its tombstone tells. A
/// broker of release 0.3 reports no steps.
pub(crate) fn had_records(erasure: &pb::ErasureStatus) -> bool {
    let had_tombstone = erasure.tombstone_until.is_some() || erasure.last_index > erasure.index || erasure.index == 0;
    erasure.records.map_or(had_tombstone, |records| records > 0)
}

/// Returns the answers of one broker's replicas, by partition.
async fn ask(topic: &Keys, metadata: &pb::TopicMetadata, broker: i32, keys: &[Key]) -> Result<BTreeMap<i32, Told>> {
    let size = (STATUSES_MAX / metadata.partitions.len().max(1)).clamp(1, CALL_KEYS_MAX);
    let mut all: BTreeMap<i32, Told> = BTreeMap::new();
    // An erasure of exact bytes is listed under these, and not under canonical JSON.
    let given =
        keys.iter().enumerate().filter(|(_, key)| key.given != key.bytes).map(|(at, key)| (at, key.given.clone()));
    let asked: Vec<(usize, Bytes)> = keys.iter().map(|key| key.bytes.clone()).enumerate().chain(given).collect();
    for chunk in asked.chunks(size) {
        let keys = chunk.iter().map(|(_, key)| key.clone()).collect();
        let request = pb::DescribeErasuresRequest { topic_id: metadata.topic_id.clone(), keys };
        for replica in calls::describe(topic, broker, &request).await? {
            let told = all.entry(replica.partition).or_insert(Ok(BTreeMap::new()));
            if !replica.is_known {
                *told = Err(replica.problem);
            } else if let Ok(erasures) = told {
                for status in replica.erasures {
                    let Some((key, _)) = chunk.get(status.key as usize) else { continue };
                    if erasures.get(key).is_none_or(|other| other.index < status.index && other.end <= status.end) {
                        erasures.insert(*key, status);
                    }
                }
            }
        }
    }
    Ok(all)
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
            let (mut evidence, replicas) = (Evidence::default(), [(1, Ok(told))]);
            evidence.add(0, 0, &replicas, begun);
            evidence.add(0, 1, &replicas, None);
            assert_eq!(evidence.awaited().is_some(), is_awaited, "{first:?} after {begun:?}");
        }
    }
}
