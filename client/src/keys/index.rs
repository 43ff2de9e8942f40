//! The state of a topic's indexes, and their verification.

use bytes::Bytes;
use flowstone_protocol::pb;
use futures::future::{BoxFuture, join_all};
use serde::Serialize;

use super::calls::Target;
use crate::address::ServerAddress;
use crate::connection::any_call::AnyCall;
use crate::error::{Error, ErrorCode, Result};

/// The index of one replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct IndexStatus {
    /// Partition of the replica.
    pub partition: i32,
    /// Broker of the replica.
    pub broker: i32,
    /// Whether the replica leads its partition, and so answers the calls by key.
    pub is_leader: bool,
    /// Whether the index can answer. If not, it is being built, or has a `problem`.
    pub is_ready: bool,
    /// First offset of the replica's log.
    pub log_start: i64,
    /// Offset below which the index has all records.
    pub indexed_to: i64,
    /// Offset up to which the index can read: the first offset of an open transaction, or else the high watermark.
    pub last_stable_offset: i64,
    /// Number of entries; there is one for each key and batch.
    pub entries: u64,
    /// Number of the index's files.
    pub runs: u32,
    /// Size of the index's files.
    pub disk_bytes: u64,
    /// Memory for the entries that are in no file yet.
    pub memory_bytes: u64,
    /// Number of records whose key is null or belongs to another partition. Reads by key do not find them.
    pub misplaced: u64,
    /// Why the index does not advance, or why its state is unknown.
    pub problem: Option<String>,
}

/// Result of comparing one replica's index with its log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct IndexVerification {
    /// Partition of the replica.
    pub partition: i32,
    /// Broker of the replica.
    pub broker: i32,
    /// Number of entries that were compared.
    pub entries: u64,
    /// Differences and damage; empty if the index is right. The broker rebuilds an index that has any.
    pub faults: Vec<String>,
}

impl IndexStatus {
    fn from_pb(broker: i32, status: pb::KeyIndexStatus) -> Self {
        Self {
            partition: status.partition,
            broker,
            is_leader: status.is_leader,
            is_ready: status.is_ready,
            log_start: status.log_start,
            indexed_to: status.indexed_to,
            last_stable_offset: status.last_stable_offset,
            entries: status.entries,
            runs: status.runs,
            disk_bytes: status.disk_bytes,
            memory_bytes: status.memory_bytes,
            misplaced: status.misplaced,
            problem: Some(status.problem).filter(|problem| !problem.is_empty()),
        }
    }
}

#[inline(never)]
pub(super) fn status(target: &Target) -> BoxFuture<'_, Result<Vec<IndexStatus>>> {
    Box::pin(async move {
        let topic = topic_with_replicas(target).await?;
        let mut brokers: Vec<i32> = topic.partitions.iter().flat_map(|of| of.replicas.iter().copied()).collect();
        brokers.sort_unstable();
        brokers.dedup();
        let answers = join_all(brokers.iter().map(|broker| describe(target, *broker, topic.topic_id.clone()))).await;
        let mut all = Vec::new();
        for (broker, answer) in brokers.into_iter().zip(answers) {
            let (mut replicas, problem) = match answer {
                Ok(replicas) => (replicas, "the replica is not open".to_owned()),
                Err(error) if matches!(error.code(), ErrorCode::InvalidConfig | ErrorCode::PermissionDenied) => {
                    return Err(error.at_topic(&target.topic));
                }
                Err(error) => (Vec::new(), error.message().to_owned()),
            };
            replicas.sort_by_key(|replica| replica.partition);
            for of in topic.partitions.iter().filter(|of| of.replicas.contains(&broker)) {
                let status = match replicas.binary_search_by_key(&of.partition, |replica| replica.partition) {
                    Ok(at) => replicas[at].clone(),
                    Err(_) => pb::KeyIndexStatus {
                        partition: of.partition,
                        is_leader: of.leader_id == broker,
                        problem: problem.clone(),
                        ..Default::default()
                    },
                };
                all.push(IndexStatus::from_pb(broker, status));
            }
        }
        all.sort_by_key(|status| (status.partition, status.broker));
        Ok(all)
    })
}

/// Asks a broker for the topic, because the client's own metadata has only the replicas that are alive.
pub(super) async fn topic_with_replicas(target: &Target) -> Result<pb::TopicMetadata> {
    let Target { cluster, topic: name, .. } = target;
    // Callers go on to the replicas, whose addresses a new client does not have yet.
    cluster.reached().await?;
    let request = pb::MetadataRequest { topics: vec![name.to_string()], include_internal: true };
    let answer = cluster.call(cluster.controller().as_ref(), &request).await?;
    let missing = || Error::new(ErrorCode::UnknownTopic, "there is no such topic; create it first").at_topic(name);
    let topic = answer.topics.into_iter().next().ok_or_else(missing)?;
    match &topic.error {
        Some(detail) => Err(Error::from_detail(detail).at_topic(name)),
        None => Ok(topic),
    }
}

async fn describe(target: &Target, broker: i32, topic_id: Bytes) -> Result<Vec<pb::KeyIndexStatus>> {
    let address = address_of(target, broker)?;
    let call = AnyCall::of(&pb::DescribeKeyIndexRequest { topic_id });
    match tokio::time::timeout(target.timeout, target.cluster.connections().send(&address, &call)?).await {
        Ok(Ok(answer)) => Ok(answer.answering::<pb::DescribeKeyIndexRequest>().replicas),
        Ok(Err(status)) => Err(Error::from_status(&address, status)),
        Err(_) => Err(Error::unreachable(format!("the broker at {address} did not answer in time"))),
    }
}

#[inline(never)]
pub(super) fn verify<'a>(
    target: &'a Target,
    partition: i32,
    broker: i32,
    progress: &'a mut (dyn FnMut(u64, u64) + Send),
) -> BoxFuture<'a, Result<IndexVerification>> {
    Box::pin(async move {
        let topic_id = target.cluster.topic(&target.topic).await?.id.clone();
        let address = address_of(target, broker)?;
        let mut keys = target.cluster.connections().keys(&address)?;
        let failed = |status| Error::from_status(&address, status).at(&target.topic, partition);
        let request = pb::VerifyKeyIndexRequest { topic_id, partition };
        let mut messages = keys.verify_key_index(request).await.map_err(failed)?.into_inner();
        while let Some(message) = messages.message().await.map_err(failed)? {
            progress(message.done, message.total);
            if message.is_finished {
                return Ok(IndexVerification { partition, broker, entries: message.entries, faults: message.faults });
            }
        }
        Err(Error::unreachable(format!("the broker at {address} ended the verification early; start it again")))
    })
}

pub(super) fn address_of(target: &Target, broker: i32) -> Result<ServerAddress> {
    let unknown = || Error::unreachable(format!("the address of broker {broker} is not known; is it running?"));
    target.cluster.snapshot().address(broker).cloned().ok_or_else(unknown)
}
