//! The calls to brokers. A broker of release 0.3 gets its own calls, which take one key and need the key index.

use bytes::Bytes;
use flowstone_client::{Error, ErrorCode, Keys, Result};
use flowstone_protocol::pb;
use futures::future::BoxFuture;
use futures::{StreamExt, stream};

/// Maximum number of keys in a call that erases or describes them.
pub(crate) const CALL_KEYS_MAX: usize = 10_000;
/// Number of partitions or topics that are asked at once.
const AT_ONCE: usize = 8;

pub(crate) fn error(code: flowstone_protocol::ErrorCode, message: impl Into<String>) -> Error {
    flowstone_protocol::Error::new(code, message.into()).into()
}

/// Runs a few of `calls` at a time, and returns all results in their order.
pub(crate) async fn several<T>(calls: Vec<BoxFuture<'_, T>>) -> Vec<T> {
    stream::iter(calls).buffered(AT_ONCE).collect().await
}

/// Returns the topic with its replicas. The usual advice for a missing one, to create it, would not help here.
pub(crate) async fn metadata(topic: &Keys) -> Result<pb::TopicMetadata> {
    match topic.metadata().await {
        Err(error) if error.code() == ErrorCode::UnknownTopic => {
            let name = topic.topic();
            let why =
                format!("there is no topic `{name}`; backups of a deleted one keep its records until they expire");
            Err(flowstone_protocol::Error::new(flowstone_protocol::ErrorCode::UnknownTopic, why)
                .with_topic(name)
                .into())
        }
        other => other,
    }
}

/// Returns one page of a search, and whether the broker has read its log. Otherwise each key with records counts one.
pub(crate) async fn find(topic: &Keys, request: &pb::FindKeysRequest) -> Result<(pb::FindKeysResponse, bool)> {
    match topic.call_leader(request.partition, request).await {
        Err(error) if error.code() == ErrorCode::Unsupported => {}
        answer => return Ok((answer?, true)),
    }
    let mut page = pb::FindKeysResponse::default();
    for key in &request.keys {
        if erase_one(topic, &request.topic_id, request.partition, key, true).await?.had_records {
            page.keys.push(pb::FoundKey { key: key.clone(), records: 1, ..Default::default() });
        }
    }
    Ok((page, false))
}

pub(crate) async fn erase(topic: &Keys, request: &pb::EraseKeysRequest) -> Result<Vec<pb::KeyErased>> {
    match topic.call_leader(request.partition, request).await {
        Err(error) if error.code() == ErrorCode::Unsupported => {}
        answer => return Ok(answer?.keys),
    }
    // The status of the named key would not show the tombstone of such a form.
    if request.keys.iter().any(|key| key.form_of.is_some() && key.records > 0) {
        let why = "a key is stored in an encoded form, and a broker of an older release erases only exact bytes; give \
                   them in base64, as a dry run shows them in JSON";
        return Err(error(flowstone_protocol::ErrorCode::Unsupported, why));
    }
    let mut erased = vec![pb::KeyErased::default(); request.keys.len()];
    for (key, erased) in request.keys.iter().zip(&mut erased) {
        if key.records > 0 || (key.form_of.is_none() && topic.partition(&key.key).await? == request.partition) {
            erased.end =
                erase_one(topic, &request.topic_id, request.partition, &key.key, request.validate_only).await?.end;
        }
    }
    Ok(erased)
}

async fn erase_one(
    topic: &Keys,
    topic_id: &Bytes,
    partition: i32,
    key: &Bytes,
    validate_only: bool,
) -> Result<pb::EraseKeyResponse> {
    let request = pb::EraseKeyRequest { topic_id: topic_id.clone(), partition, key: key.clone(), validate_only };
    topic.call_leader(partition, &request).await
}

/// Returns what one broker's replicas know. A replica may be listed several times.
pub(crate) async fn describe(
    topic: &Keys,
    broker: i32,
    request: &pb::DescribeErasuresRequest,
) -> Result<Vec<pb::ReplicaErasures>> {
    match topic.call_broker(broker, request).await {
        Err(error) if error.code() == ErrorCode::Unsupported => {}
        answer => return Ok(answer?.replicas),
    }
    let mut replicas = Vec::new();
    for (key, at) in request.keys.iter().zip(0..) {
        let one = pb::DescribeErasureRequest { topic_id: request.topic_id.clone(), key: key.clone() };
        for status in topic.call_broker(broker, &one).await?.replicas {
            let (partition, is_known, problem) = (status.partition, status.is_known, status.problem.clone());
            let status = pb::ErasureStatus { key: at, is_hidden: status.is_disk_done, ..status };
            let erasures = if status.end.is_some() { vec![status] } else { Vec::new() };
            replicas.push(pb::ReplicaErasures { partition, is_known, problem, erasures });
        }
    }
    Ok(replicas)
}
