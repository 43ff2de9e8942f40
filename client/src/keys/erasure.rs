//! Erasing a key, and the evidence of how far that has got.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use flowstone_api::unary::Unary;
use flowstone_protocol::pb;
use futures::future::{BoxFuture, join_all};
use serde::Serialize;

use super::calls::Target;
use super::index::{address_of, status, topic_with_replicas};
use crate::connection::any_call::AnyCall;
use crate::copies::Copies;
use crate::error::{Error, ErrorCode, Result};

/// Time after which a broker that does not answer counts as unknown.
const ANSWER_WITHIN: Duration = Duration::from_secs(4);

/// The result of [`Keys::erase`](super::Keys::erase).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Erased {
    /// Whether the key had a record. If not, it was erased before, or is spelled differently.
    pub had_records: bool,
}

/// Whether something is gone from one place, or from all. The order is from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ErasureState {
    /// It is gone.
    Done,
    /// A replica has not answered.
    Unknown,
    /// It is still there, or not yet known to be gone.
    Pending,
}

/// How far the latest erasure of a key has got; returned by [`Keys::erasure`](super::Keys::erasure).
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Erasure {
    /// Whether the key's records are gone from all disks and indexes, and from the objects that later backups use.
    pub records: ErasureState,
    /// Whether the tombstone is gone from there too. It has the key's own bytes.
    pub tombstone: ErasureState,
    /// Time until which the tombstone stays for consumers, in milliseconds since 1970; `None` if it need not stay.
    pub tombstone_until_ms: Option<i64>,
    /// The replicas of each partition that the erasure concerns, sorted by partition and broker.
    pub replicas: Vec<ReplicaErasure>,
}

/// How far one replica has erased a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ReplicaErasure {
    /// Partition of the replica.
    pub partition: i32,
    /// Broker of the replica.
    pub broker: i32,
    /// The erasure covers the key's records below this offset; `None` if no replica of the partition has told.
    pub end: Option<i64>,
    /// The replica's log, and its broker's journal.
    pub disk: ErasureState,
    /// The replica's key index.
    pub index: ErasureState,
    /// The partition's objects in the archive; `None` if it has none.
    pub archive: Option<ErasureState>,
    /// The tombstone, on this replica and in the archive.
    pub tombstone: ErasureState,
    /// Why the state is unknown, or what keeps the records.
    pub problem: Option<String>,
}

impl ErasureState {
    /// Returns the state's name, as JSON has it.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Done => "done",
            Self::Unknown => "unknown",
            Self::Pending => "pending",
        }
    }

    fn of(is_done: bool) -> Self {
        if is_done { Self::Done } else { Self::Pending }
    }
}

impl ReplicaErasure {
    /// Returns whether the key's records are gone from the disk, the index and the archive.
    pub fn records(&self) -> ErasureState {
        self.disk.max(self.index).max(self.archive.unwrap_or(ErasureState::Done))
    }
}

/// Erases `key` from its partition, and from each other one that may have misplaced records.
#[inline(never)]
pub(super) fn erase(target: &Target, key: Bytes, validate_only: bool) -> BoxFuture<'_, Result<Erased>> {
    Box::pin(async move {
        let (cluster, name) = (&target.cluster, &target.topic);
        let topic = match cluster.ask_for_topic(name).await {
            Err(error) if error.code() == ErrorCode::UnknownTopic => {
                return Err(with_deleted_topics(target, validate_only, error).await);
            }
            topic => topic?,
        };
        let erase_in = |partition: i32| {
            let request =
                pb::EraseKeyRequest { topic_id: topic.id.clone(), partition, key: key.clone(), validate_only };
            async move { call_leader(target, partition, &request).await }
        };
        let own = topic.partitioner.partition(&key, topic.partition_count().max(1));
        let failed = |error: Error| match (error.is_retriable(), validate_only) {
            (false, _) => error,
            (true, true) => error.adding("nothing was erased"),
            (true, false) => error.adding("whether the key is erased is unknown: erase it again"),
        };
        let mut had_records = erase_in(own).await.map_err(failed)?.had_records;
        if topic.partition_count() == 1 {
            return Ok(Erased { had_records });
        }
        let unfinished = |error: Error| match validate_only {
            true => failed(error),
            false => {
                error.adding("the key is erased from its own partition, but others may have it too: erase it again")
            }
        };
        let indexes = status(&Target { timeout: target.timeout.min(ANSWER_WITHIN), ..target.clone() }).await;
        let indexes = indexes.map_err(unfinished)?.into_iter().filter(|index| index.is_ready && index.misplaced == 0);
        let placed: BTreeSet<i32> = indexes.map(|index| index.partition).chain([own]).collect();
        let others = (0..topic.partition_count()).filter(|partition| !placed.contains(partition));
        for erased in join_all(others.map(erase_in)).await {
            had_records |= erased.map_err(unfinished)?.had_records;
        }
        Ok(Erased { had_records })
    })
}

/// Marks the deleted topics with the name of a missing one, and names them in its `error`.
async fn with_deleted_topics(target: &Target, validate_only: bool, error: Error) -> Error {
    let request =
        pb::MarkDeletedTopicsRequest { topic: target.topic.to_string(), has_dead_letters: false, validate_only };
    // The erasure has failed in any case.
    let deleted = Copies::of_deleted(&target.cluster, &request).await.unwrap_or_default();
    match deleted.places.first() {
        Some(place) => error.adding(&place.detail),
        None => error,
    }
}

pub(super) async fn call_leader<R: Unary>(target: &Target, partition: i32, request: &R) -> Result<R::Response> {
    let leader = target.cluster.snapshot().leader(&target.topic, partition).and_then(|id| address_of(target, id).ok());
    match target.cluster.call(leader.as_ref(), request).await {
        Ok(answer) => Ok(answer),
        Err(error) => Err(naming_the_down(target, partition, error).await.at(&target.topic, partition)),
    }
}

/// Replaces the refusal of a broker that does not lead `partition`, if brokers of that partition are down.
async fn naming_the_down(target: &Target, partition: i32, error: Error) -> Error {
    if !matches!(error.code(), ErrorCode::NotLeader | ErrorCode::NoLeader) {
        return error;
    }
    let Ok(Ok(topic)) = tokio::time::timeout(ANSWER_WITHIN, topic_with_replicas(target)).await else { return error };
    let Some(of) = topic.partitions.iter().find(|of| of.partition == partition) else { return error };
    // The metadata keeps the address of a broker that is down, so only a call can tell.
    let request = pb::DescribeErasureRequest { topic_id: topic.topic_id.clone(), key: Bytes::new() };
    let answers = join_all(of.replicas.iter().map(|broker| call_broker(target, *broker, &request))).await;
    let mut down = Vec::new();
    for (broker, answer) in of.replicas.iter().zip(answers) {
        if answer.is_err_and(|error| error.is_retriable()) {
            down.push(format!("broker {broker} is down or cut off"));
        }
    }
    match down.is_empty() {
        true => error,
        false => Error::new(ErrorCode::NoLeader, format!("no leader of the partition answers: {}", down.join(", "))),
    }
}

/// Asks every broker of the topic how far it has erased `key`.
#[inline(never)]
pub(super) fn erasure(target: &Target, key: Bytes) -> BoxFuture<'_, Result<Option<Erasure>>> {
    Box::pin(async move {
        let topic = topic_with_replicas(target).await?;
        let brokers: BTreeSet<i32> = topic.partitions.iter().flat_map(|of| of.replicas.iter().copied()).collect();
        let request = pb::DescribeErasureRequest { topic_id: topic.topic_id.clone(), key };
        let answers = join_all(brokers.iter().map(|broker| call_broker(target, *broker, &request))).await;
        let (mut told, mut silent) = (BTreeMap::new(), BTreeMap::new());
        for (broker, answer) in brokers.into_iter().zip(answers) {
            match answer {
                Ok(answer) => told.extend(answer.replicas.into_iter().map(|it| ((it.partition, broker), it))),
                Err(error) if error.code() == ErrorCode::PermissionDenied => return Err(error.at_topic(&target.topic)),
                Err(error) => _ = silent.insert(broker, error.message().to_owned()),
            }
        }
        let partitions = topic.partitions.iter().map(|of| {
            let replica = |broker: &i32| {
                let problem = silent.get(broker).map_or("the replica is not open", String::as_str).to_owned();
                let unknown = pb::ErasureStatus { partition: of.partition, problem, ..Default::default() };
                (*broker, told.get(&(of.partition, *broker)).cloned().unwrap_or(unknown))
            };
            of.replicas.iter().map(replica).collect()
        });
        Ok(combine(partitions.collect()))
    })
}

pub(super) async fn call_broker<R: Unary>(target: &Target, broker: i32, request: &R) -> Result<R::Response> {
    let (address, call) = (address_of(target, broker)?, AnyCall::of(request));
    let answer = target.cluster.connections().send(&address, &call)?;
    match tokio::time::timeout(target.timeout.min(ANSWER_WITHIN), answer).await {
        Ok(Ok(answer)) => Ok(answer.answering::<R>()),
        Ok(Err(status)) => Err(Error::from_status(&address, status)),
        Err(_) => Err(Error::unreachable(format!("the broker at {address} did not answer in time"))),
    }
}

/// Combines the answers of each partition's replicas, with their brokers. Returns `None` if there is no erasure.
pub fn combine(partitions: Vec<Vec<(i32, pb::ErasureStatus)>>) -> Option<Erasure> {
    let (mut replicas, mut tombstone_until_ms) = (Vec::new(), None);
    for answers in partitions {
        let end = answers.iter().filter_map(|(_, it)| it.end).max();
        // A majority has every erasure, so a minority without one proves nothing.
        if end.is_none() && answers.iter().filter(|(_, it)| it.is_known).count() * 2 > answers.len() {
            continue;
        }
        // A replica that is behind tells of an earlier erasure, or of none.
        let is_current = |it: &pb::ErasureStatus| end.is_some() && it.end == end;
        let current = || answers.iter().map(|(_, it)| it).filter(|it| is_current(it));
        let archive = current().filter_map(|it| it.is_archive_done).max().map(ErasureState::of);
        // `None` is the least: one replica that has seen the time end is enough.
        tombstone_until_ms = tombstone_until_ms.max(current().map(|it| it.tombstone_until).min().flatten());
        replicas.extend(answers.iter().map(|(broker, it)| {
            let is_known = it.is_known && end.is_some();
            let state =
                |is_done| if is_known { ErasureState::of(is_current(it) && is_done) } else { ErasureState::Unknown };
            ReplicaErasure {
                partition: it.partition,
                broker: *broker,
                end,
                disk: state(it.is_disk_done),
                index: state(it.is_index_done),
                archive: if end.is_some() { archive } else { Some(ErasureState::Unknown) },
                tombstone: state(it.is_tombstone_gone),
                problem: Some(it.problem.clone()).filter(|problem| !problem.is_empty()),
            }
        }));
    }
    replicas.sort_by_key(|replica: &ReplicaErasure| (replica.partition, replica.broker));
    let records = replicas.iter().map(ReplicaErasure::records).max()?;
    let tombstone = replicas.iter().map(|replica| replica.tombstone).max()?;
    Some(Erasure { records, tombstone, tombstone_until_ms, replicas })
}

#[cfg(test)]
mod tests {
    use super::ErasureState::{Done, Pending, Unknown};
    use super::*;

    #[test]
    fn erasure_is_done_only_if_every_replica_says_so_of_the_latest_one() {
        let silent = pb::ErasureStatus::default();
        let none = pb::ErasureStatus { is_known: true, ..silent.clone() };
        let done = pb::ErasureStatus { end: Some(9), is_disk_done: true, is_index_done: true, ..none.clone() };
        let earlier = pb::ErasureStatus { end: Some(4), ..done.clone() };
        let archived = |is_done| pb::ErasureStatus { is_archive_done: Some(is_done), ..done.clone() };
        for (replicas, wanted) in [
            ([&done, &done, &done], Some(Done)),
            ([&done, &done, &silent], Some(Unknown)),
            ([&done, &done, &none], Some(Pending)),
            ([&done, &done, &earlier], Some(Pending)),
            ([&done, &done, &archived(false)], Some(Pending)),
            ([&done, &archived(true), &archived(false)], Some(Done)),
            ([&none, &none, &silent], None),
            ([&none, &silent, &silent], Some(Unknown)),
        ] {
            let answers = (1..).zip(replicas.map(Clone::clone)).collect();
            let erasure = combine(vec![vec![(1, none.clone())], answers]);
            assert_eq!(erasure.map(|erasure| erasure.records), wanted, "{replicas:?}");
        }
    }
}
