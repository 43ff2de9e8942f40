//! The calls to brokers. A broker of release 0.3 gets its own calls, which take one key and need the key index.

use bytes::Bytes;
use flowstone_client::{Client, Error, ErrorCode, Keys, Result};
use flowstone_protocol::{ErrorCode as Code, pb};
use futures::future::BoxFuture;
use futures::{StreamExt, stream};

/// Maximum number of keys in a call that erases or describes them.
pub(crate) const CALL_KEYS_MAX: usize = 10_000;
/// Number of partitions or topics that are asked at once.
const AT_ONCE: usize = 8;

/// One answer of a search.
pub(crate) struct Page {
    pub(crate) found: pb::FindKeysResponse,
    /// Whether the broker has only asked its index. Each key with records then counts one.
    pub(crate) is_from_index: bool,
}

pub(crate) fn error(code: Code, message: impl Into<String>) -> Error {
    flowstone_protocol::Error::new(code, message.into()).into()
}

pub(crate) fn unknown_topic(name: &str, message: String) -> Error {
    flowstone_protocol::Error::new(Code::UnknownTopic, message).with_topic(name).into()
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
            Err(unknown_topic(name, why))
        }
        other => other,
    }
}

/// Returns whether no living topic has the name `name`.
pub(crate) async fn is_free(client: &Client, name: &str) -> bool {
    client.keys(name).metadata().await.is_err_and(|error| error.code() == ErrorCode::UnknownTopic)
}

/// Returns one page of a search.
pub(crate) async fn find(topic: &Keys, request: &pb::FindKeysRequest) -> Result<Page> {
    match topic.call_leader(request.partition, request).await {
        // COMPAT(0.3.0): Its brokers look up one key with each call, and only in the key index.
        Err(error) if error.code() == ErrorCode::Unsupported => find_singly(topic, request).await,
        answer => Ok(Page { found: answer?, is_from_index: false }),
    }
}

/// Begins erasures in one partition. Returns an answer for each key of the request.
pub(crate) async fn erase(topic: &Keys, request: &pb::EraseKeysRequest) -> Result<Vec<pb::KeyErased>> {
    match topic.call_leader(request.partition, request).await {
        // COMPAT(0.3.0): Its brokers erase one key with each call.
        Err(error) if error.code() == ErrorCode::Unsupported => erase_singly(topic, request).await,
        answer => Ok(answer?.keys),
    }
}

/// Returns what one broker's replicas know. A replica may be listed several times.
pub(crate) async fn describe(
    topic: &Keys,
    broker: i32,
    request: &pb::DescribeErasuresRequest,
) -> Result<Vec<pb::ReplicaErasures>> {
    match topic.call_broker(broker, request).await {
        // COMPAT(0.3.0): Its brokers describe the erasure of one key with each call.
        Err(error) if error.code() == ErrorCode::Unsupported => describe_singly(topic, broker, request).await,
        answer => Ok(answer?.replicas),
    }
}

async fn find_singly(topic: &Keys, request: &pb::FindKeysRequest) -> Result<Page> {
    let mut found = pb::FindKeysResponse::default();
    for key in &request.keys {
        let dry_run = erase_one(topic, &request.topic_id, request.partition, key, true).await?;
        if dry_run.had_records {
            found.keys.push(pb::FoundKey { key: key.clone(), records: 1, ..Default::default() });
        }
    }
    Ok(Page { found, is_from_index: true })
}

async fn erase_singly(topic: &Keys, request: &pb::EraseKeysRequest) -> Result<Vec<pb::KeyErased>> {
    // The status of the named key would not show the tombstone of such a form.
    if request.keys.iter().any(|key| key.form_of.is_some() && key.records > 0) {
        let why = "a key is stored in an encoded form, and a broker of an older release erases only exact bytes; give \
                   them in base64, as a dry run shows them in JSON";
        return Err(error(Code::Unsupported, why));
    }

    let mut answers = Vec::new();
    for key in &request.keys {
        let is_named = key.form_of.is_none();
        let belongs_here = key.records > 0 || (is_named && topic.partition(&key.key).await? == request.partition);

        let mut answer = pb::KeyErased::default();
        if belongs_here {
            let erased = erase_one(topic, &request.topic_id, request.partition, &key.key, request.validate_only);
            answer.end = erased.await?.end;
        }
        answers.push(answer);
    }
    Ok(answers)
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

async fn describe_singly(
    topic: &Keys,
    broker: i32,
    request: &pb::DescribeErasuresRequest,
) -> Result<Vec<pb::ReplicaErasures>> {
    let mut replicas = Vec::new();
    for (position, key) in (0..).zip(&request.keys) {
        let single = pb::DescribeErasureRequest { topic_id: request.topic_id.clone(), key: key.clone() };
        for status in topic.call_broker(broker, &single).await?.replicas {
            let mut replica = pb::ReplicaErasures {
                partition: status.partition,
                is_known: status.is_known,
                problem: status.problem.clone(),
                erasures: Vec::new(),
            };
            if status.end.is_some() {
                replica.erasures.push(pb::ErasureStatus { key: position, is_hidden: status.is_disk_done, ..status });
            }
            replicas.push(replica);
        }
    }
    Ok(replicas)
}
