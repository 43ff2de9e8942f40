//! `TxnOffsetCommit`: commits offsets of a consumer group as part of a transaction.

use std::collections::{BTreeMap, HashMap};

use flowstone_coordination::groups::classic::Sender;
use flowstone_coordination::groups::commands::NewOffset;
use flowstone_kafka::ErrorCode as Code;
use flowstone_kafka::messages::{
    TxnOffsetCommitRequest, TxnOffsetCommitRequestTopic, TxnOffsetCommitResponse, TxnOffsetCommitResponsePartition,
    TxnOffsetCommitResponseTopic,
};
use flowstone_protocol::{ErrorCode, LeaderEpoch, Offset, PartitionId, TopicId, TopicPartition};

use super::version::transaction;
use crate::groups::calls::offsets::{OffsetCommit, commit_as};
use crate::kafka::call::Call;
use crate::kafka::membership::refusals;

pub(super) async fn txn_offset_commit(call: &Call, request: TxnOffsetCommitRequest) -> TxnOffsetCommitResponse {
    let ids = topic_ids(call, &request.topics);
    let offsets = offsets(call, &request.topics, &ids);
    let mut codes: HashMap<_, _> = offsets.keys().map(|tp| (*tp, Code::NONE)).collect();
    let wanted = OffsetCommit {
        group: request.group_id.to_string(),
        member: None,
        offsets: offsets.into_iter().collect(),
        transaction: Some(transaction(call, &request.transactional_id, request.producer_id, request.producer_epoch)),
    };
    let instance = request.group_instance_id.as_deref().unwrap_or_default();
    let sender = Sender { member: &request.member_id, instance, generation: request.generation_id };
    let others = match commit_as(&call.node, &call.caller, sender, wanted).await {
        Ok(refused) => {
            codes.extend(refused.into_iter().map(|(tp, error)| match error.code {
                ErrorCode::PermissionDenied => (tp, Code::TOPIC_AUTHORIZATION_FAILED),
                _ => (tp, call.code(&error)),
            }));
            // Producers repeat the request after this code, so the metadata of this broker may lag.
            Code::UNKNOWN_TOPIC_OR_PARTITION
        }
        Err(refusal) => {
            codes.clear();
            refusals::code(call, &refusal)
        }
    };
    let topics = request.topics.into_iter().zip(ids).map(|(topic, id)| {
        let partitions = topic.partitions.iter().map(|partition| {
            let partition_index = partition.partition_index;
            let code = id.and_then(|id| codes.get(&TopicPartition::new(id, PartitionId::new(partition_index))));
            TxnOffsetCommitResponsePartition { partition_index, error_code: code.copied().unwrap_or(others) }
        });
        TxnOffsetCommitResponseTopic { name: topic.name, partitions: partitions.collect() }
    });
    TxnOffsetCommitResponse { throttle_time_ms: 0, topics: topics.collect() }
}

/// Returns the id of each topic; `None` for unknown ones.
fn topic_ids(call: &Call, topics: &[TxnOffsetCommitRequestTopic]) -> Vec<Option<TopicId>> {
    topics.iter().map(|topic| call.node.table.with(|table| Some(table.topic_named(&topic.name)?.id))).collect()
}

/// Extracts the offsets to commit, skipping unknown partitions. If a partition is repeated, its last offset wins.
fn offsets(
    call: &Call,
    topics: &[TxnOffsetCommitRequestTopic],
    ids: &[Option<TopicId>],
) -> BTreeMap<TopicPartition, NewOffset> {
    let mut offsets = BTreeMap::new();
    for (topic, id) in topics.iter().zip(ids) {
        let Some(id) = *id else { continue };
        for partition in &topic.partitions {
            let tp = TopicPartition::new(id, PartitionId::new(partition.partition_index));
            if call.node.table.with(|table| table.partition(tp).is_some()) {
                let offset = NewOffset {
                    offset: Offset::new(partition.committed_offset),
                    leader_epoch: LeaderEpoch::new(partition.committed_leader_epoch),
                    metadata: partition.committed_metadata.as_deref().unwrap_or_default().to_owned(),
                };
                offsets.insert(tp, offset);
            }
        }
    }
    offsets
}
