//! Appends periods to `__usage`, and sums those that it has. Both happen on the topic's leader.

use bytes::Bytes;
use flowstone_broker_node::node::Node;
use flowstone_broker_node::records::own::{self, Scan};
use flowstone_coordination::internal_topics::USAGE_TOPIC;
use flowstone_protocol::batch::split_batches;
use flowstone_protocol::record::records;
use flowstone_protocol::{BrokerId, Compression, Error, ErrorCode, PartitionId, Timestamp, TopicPartition};
use flowstone_usage::{Figures, HOUR_MS, Period, Question, Summary};
use prost::Message;

/// How long before a window the scan begins. It so finds the last period of each run that has reached the window.
const MARGIN_MS: i64 = 3 * HOUR_MS;
/// Limit for a decompressed batch. A period is smaller.
const BATCH_BYTES_MAX: usize = 16 << 20;

/// Returns the only partition of `__usage`; `None` if this broker does not know the topic.
pub(crate) fn partition(node: &Node) -> Option<TopicPartition> {
    let topic = node.table.with(|table| table.topic_named(USAGE_TOPIC).filter(|it| it.is_usage()).map(|it| it.id))?;
    Some(TopicPartition { topic, partition: PartitionId::new(0) })
}

pub(crate) fn leader(node: &Node) -> Result<BrokerId, Error> {
    partition(node).and_then(|tp| node.leader(tp).by).ok_or_else(no_leader)
}

pub(crate) fn no_leader() -> Error {
    Error::new(ErrorCode::NoLeader, "the topic has no working leader at the moment; try again").with_topic(USAGE_TOPIC)
}

pub(crate) async fn append(node: &Node, period: &Period) -> Result<(), Error> {
    let value = Bytes::from(period.encode_to_vec());
    own::append(node, partition(node).ok_or_else(no_leader)?, Compression::Zstd, &[value]).await
}

pub(crate) async fn sum(node: &Node, question: Question) -> Result<Figures, Error> {
    let since = Timestamp::new(question.from_ms.saturating_sub(MARGIN_MS).max(0));
    let mut scan = Scan::since(node, partition(node).ok_or_else(no_leader)?, since).await?;
    let mut summary = Summary::new(question);
    while let Some(chunks) = scan.batches(node).await? {
        let adding = tokio::task::spawn_blocking(move || add(&mut summary, chunks).map(|()| summary));
        summary = adding.await.map_err(|_| Error::shutting_down())??;
    }
    Ok(summary.finish())
}

fn add(summary: &mut Summary, chunks: Vec<Bytes>) -> Result<(), Error> {
    for batch in chunks.into_iter().flat_map(split_batches) {
        let (header, batch) = batch?;
        if header.attributes.is_control() || header.is_gap() {
            continue;
        }
        for record in records(batch, BATCH_BYTES_MAX)? {
            let record = record?;
            let mut period = Period::decode(record.value.unwrap_or_default()).map_err(|error| {
                let text = format!("the record at offset {} is malformed ({error}); report this bug", record.offset);
                Error::new(ErrorCode::Internal, text).with_topic(USAGE_TOPIC)
            })?;
            period.span.is_stored = true;
            summary.add(period);
        }
    }
    Ok(())
}
