//! `DeleteRecords`: advances the log start offset of partitions.

use bytestring::ByteString;
use flowstone_coordination::config::topic::TopicConfig;
use flowstone_kafka::ErrorCode;
use flowstone_kafka::messages::{
    DeleteRecordsPartitionResult, DeleteRecordsRequest, DeleteRecordsResponse, DeleteRecordsTopicResult,
};
use flowstone_protocol::pb;

use super::items::{Items, by_topic, timeout};
use super::lookup;
use super::refusal::{Refusal, error_fields};
use crate::access::Operation;
use crate::admin::topics::trim;
use crate::kafka::call::Call;

pub(super) async fn delete_records(call: &Call, request: DeleteRecordsRequest) -> DeleteRecordsResponse {
    // The cleanup policy may have just been changed through another broker.
    call.node.control.caught_up_soon().await;
    let items = Items::new(request.topics.into_iter().flat_map(|topic| {
        topic.partitions.into_iter().map(move |asked| ((topic.name.clone(), asked.partition_index), asked.offset))
    }));
    let results = items.run(timeout(request.timeout_ms), |partition, offset| delete(call, partition, offset)).await;
    let rows = results.into_iter().map(|((topic, partition_index), result)| {
        let (error_code, _) = error_fields(call, &result);
        (topic, DeleteRecordsPartitionResult { partition_index, low_watermark: result.unwrap_or(-1), error_code })
    });
    let topics = by_topic(rows).map(|(name, partitions)| DeleteRecordsTopicResult { name, partitions });
    DeleteRecordsResponse { topics: topics.collect(), ..DeleteRecordsResponse::default() }
}

/// Deletes a partition's records before `offset`, and returns the new log start offset.
async fn delete(call: &Call, (name, partition): (ByteString, i32), offset: i64) -> Result<i64, Refusal> {
    let topic = lookup::permitted_topic(call, Operation::Delete, &name)?;
    let inherited = call.node.table.with(|table| table.inherited(&topic));
    // Kafka's users rely on this: no tool empties a topic that is only compacted.
    if !topic.internal && !TopicConfig::resolve(&inherited, &topic.overrides)?.deletes {
        return Err(Refusal::new(ErrorCode::POLICY_VIOLATION, "`cleanup.policy` does not contain `delete`"));
    }
    let request = pb::TrimPartitionRequest { topic: name.to_string(), partition, offset };
    Ok(trim(&call.node, &call.caller, request).await?.log_start)
}
