//! `TxnOffsetCommit`: commits offsets of a consumer group as part of a transaction.

use std::collections::{BTreeMap, HashMap};

use flowstone_broker_node::access::{Operation, Resource};
use flowstone_broker_node::groups::calls::offsets::{OffsetCommit, commit_as};
use flowstone_broker_node::names::repeated;
use flowstone_coordination::groups::classic::Sender;
use flowstone_coordination::groups::commands::NewOffset;
use flowstone_kafka::ErrorCode as Code;
use flowstone_kafka::messages::{
    TxnOffsetCommitRequest, TxnOffsetCommitRequestTopic, TxnOffsetCommitResponse, TxnOffsetCommitResponsePartition,
    TxnOffsetCommitResponseTopic,
};
use flowstone_protocol::{LeaderEpoch, Offset, PartitionId, TopicId, TopicPartition};
use uuid::Uuid;

use super::version::transaction;
use crate::call::Call;
use crate::membership::refusals;
use crate::permissions::denied_code;
use crate::topic_names::TopicName;

/// First `TxnOffsetCommit` version whose clients know the code `TRANSACTION_ABORTABLE`.
const ABORTABLE: i16 = 4;
/// First `TxnOffsetCommit` version whose clients all try again after `COORDINATOR_LOAD_IN_PROGRESS`.
const WAITS_FOR_LOADING: i16 = 2;

pub(super) async fn txn_offset_commit(call: &Call, request: TxnOffsetCommitRequest) -> TxnOffsetCommitResponse {
    let ids = topic_ids(call, &request.topics);
    let committed = commit(call, &request, offsets(call, &request.topics, &ids)).await;
    let code = |id: Result<TopicId, Code>, index| match (&committed, id) {
        (Err(code @ (Code::TRANSACTIONAL_ID_AUTHORIZATION_FAILED | Code::GROUP_AUTHORIZATION_FAILED)), _) => *code,
        (_, Err(code)) => code,
        (Err(code), Ok(_)) => *code,
        // Producers repeat the request after this code, so the metadata of this broker may lag.
        (Ok(codes), Ok(id)) => {
            *codes.get(&TopicPartition::new(id, PartitionId::new(index))).unwrap_or(&Code::UNKNOWN_TOPIC_OR_PARTITION)
        }
    };
    let topics = request.topics.into_iter().zip(ids).map(|(topic, id)| {
        let partitions = topic.partitions.iter().map(|partition| {
            let partition_index = partition.partition_index;
            TxnOffsetCommitResponsePartition { partition_index, error_code: code(id, partition_index) }
        });
        TxnOffsetCommitResponseTopic { name: topic.name, partitions: partitions.collect() }
    });
    TxnOffsetCommitResponse { throttle_time_ms: 0, topics: topics.collect() }
}

/// Commits `offsets` as part of the request's transaction. Returns a Kafka error code for each partition, or fails with
/// a single code if the whole request is refused.
async fn commit(
    call: &Call,
    request: &TxnOffsetCommitRequest,
    offsets: BTreeMap<TopicPartition, NewOffset>,
) -> Result<HashMap<TopicPartition, Code>, Code> {
    let id = Resource::TransactionalId(repeated(&request.transactional_id));
    call.check_early(Operation::Write, id).map_err(|_| denied_code(id))?;
    let mut codes: HashMap<_, _> = offsets.keys().map(|tp| (*tp, Code::NONE)).collect();
    let wanted = OffsetCommit {
        group: request.group_id.to_string(),
        member: None,
        offsets: offsets.into_iter().collect(),
        transaction: Some(transaction(call, &request.transactional_id, request.producer_id, request.producer_epoch)),
    };
    let instance = request.group_instance_id.as_deref().unwrap_or_default();
    let sender = Sender { member: &request.member_id, instance, generation: request.generation_id_or_member_epoch };
    let refused = commit_as(&call.node, &call.caller, sender, wanted).await;
    let refused = refused.map_err(|refusal| match refusals::code(call, &refusal) {
        Code::INVALID_TXN_STATE if call.version >= ABORTABLE => Code::TRANSACTION_ABORTABLE,
        Code::COORDINATOR_LOAD_IN_PROGRESS if call.version < WAITS_FOR_LOADING => Code::COORDINATOR_NOT_AVAILABLE,
        code => code,
    })?;
    codes.extend(refused.into_iter().map(|(tp, error)| (tp, call.topic_code(&error))));
    Ok(codes)
}

/// Returns the id of each topic, or a Kafka error code if the topic is unknown or the client may not read it.
fn topic_ids(call: &Call, topics: &[TxnOffsetCommitRequestTopic]) -> Vec<Result<TopicId, Code>> {
    let names = topics.iter().map(|topic| TopicName { name: topic.name.clone(), id: Uuid::nil() });
    names.map(|name| call.permitted_topic(Operation::Read, &name).map_err(|error| call.topic_code(&error))).collect()
}

/// Extracts the offsets to commit, skipping unknown partitions. If a partition is repeated, its last offset wins.
fn offsets(
    call: &Call,
    topics: &[TxnOffsetCommitRequestTopic],
    ids: &[Result<TopicId, Code>],
) -> BTreeMap<TopicPartition, NewOffset> {
    let mut offsets = BTreeMap::new();
    for (topic, id) in topics.iter().zip(ids) {
        let Ok(id) = *id else { continue };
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
