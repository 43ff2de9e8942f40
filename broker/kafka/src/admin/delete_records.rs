//! `DeleteRecords`: advances the log start offset of partitions.

use std::collections::BTreeMap;

use bytestring::ByteString;
use flowstone_broker_node::access::Operation;
use flowstone_broker_node::admin::topics::trim;
use flowstone_coordination::config::topic::TopicConfig;
use flowstone_coordination::metadata::commands::unknown_partition;
use flowstone_kafka::ErrorCode;
use flowstone_kafka::messages::{
    DeleteRecordsPartitionResult, DeleteRecordsRequest, DeleteRecordsResponse, DeleteRecordsTopicResult,
};
use flowstone_protocol::pb;

use super::items::{ITEMS_MAX, Partitions, limit, run_partitions, timeout};
use super::lookup;
use super::refusal::{Refusal, error_fields};
use crate::call::Call;

pub(super) async fn delete_records(call: &Call, request: DeleteRecordsRequest) -> DeleteRecordsResponse {
    // The cleanup policy may have just been changed through another broker.
    call.node.control.caught_up_soon().await;
    // Kafka answers once for each partition, however often the request names it. The last offset counts.
    let mut offsets = BTreeMap::<ByteString, BTreeMap<i32, i64>>::new();
    for topic in request.topics.into_iter().filter(|topic| !topic.partitions.is_empty()) {
        let asked = topic.partitions.into_iter().map(|asked| (asked.partition_index, asked.offset));
        offsets.entry(topic.name).or_default().extend(asked);
    }
    let mut asked: Partitions<i64> = offsets.into_iter().map(|(name, it)| (name, Vec::from_iter(it))).collect();
    let fits = limit(&mut asked);
    if fits.is_err() {
        call.log_refusal(&format!("a request deletes records of at most {ITEMS_MAX} partitions; split it"));
    }
    let results = run_partitions(asked, fits, timeout(request.timeout_ms), |tp, offset| delete(call, tp, offset)).await;
    let topics = results.into_iter().map(|(name, results)| {
        let partitions = results.into_iter().map(|(partition_index, result)| {
            let (error_code, _) = error_fields(call, &result);
            DeleteRecordsPartitionResult { partition_index, low_watermark: result.unwrap_or(-1), error_code }
        });
        DeleteRecordsTopicResult { name, partitions: partitions.collect() }
    });
    DeleteRecordsResponse { topics: topics.collect(), ..DeleteRecordsResponse::default() }
}

/// Deletes a partition's records before `offset`, and returns the new log start offset.
async fn delete(call: &Call, (name, partition): (ByteString, i32), offset: i64) -> Result<i64, Refusal> {
    let topic = lookup::permitted_topic(call, Operation::Delete, &name)?;
    topic.partition(partition.into()).ok_or_else(|| unknown_partition(&topic, partition))?;
    let config = TopicConfig::resolve(&call.node.table.with(|table| table.inherited(&topic)), &topic.overrides)?;
    // Kafka's users rely on this: no tool empties a topic that is only compacted.
    if !topic.internal && !config.deletes && config.compaction.is_some() {
        return Err(Refusal::new(ErrorCode::POLICY_VIOLATION, "`cleanup.policy` does not contain `delete`"));
    }
    let request = pb::TrimPartitionRequest { topic: name.to_string(), partition, offset, ..Default::default() };
    Ok(call.audited(trim(&call.node, &call.caller, request)).await?.log_start)
}
