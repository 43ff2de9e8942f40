//! `AlterPartitionReassignments` and `ListPartitionReassignments`: start, cancel and list moves of replicas.

use std::collections::HashSet;

use bytestring::ByteString;
use flowstone_broker_node::access::audit::Outcome;
use flowstone_broker_node::access::{Operation, Resource};
use flowstone_broker_node::admin::move_list::list_moves;
use flowstone_broker_node::admin::reassignments::{NotReassigned, Reassignment, cancel, reassign};
use flowstone_kafka::ErrorCode;
use flowstone_kafka::messages::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, ListPartitionReassignmentsRequest,
    ListPartitionReassignmentsResponse, OngoingPartitionReassignment, OngoingTopicReassignment,
    ReassignablePartitionResponse, ReassignableTopicResponse,
};
use flowstone_protocol::{PartitionId, TopicPartition, pb};

use super::items::{Partitions, by_topic, limit, run_partitions, timeout};
use super::lookup;
use super::refusal::{Refusal, error_fields, permitted};
use crate::call::Call;

pub(super) async fn alter(
    call: &Call,
    request: AlterPartitionReassignmentsRequest,
) -> AlterPartitionReassignmentsResponse {
    let may_resize = request.allow_replication_factor_change;
    let topics = request.topics.into_iter().map(|topic| {
        let wanted = |replicas: Option<Vec<i32>>| replicas.map(|brokers| Reassignment { brokers, may_resize });
        (
            topic.name,
            topic.partitions.into_iter().map(|asked| (asked.partition_index, wanted(asked.replicas))).collect(),
        )
    });
    let mut asked: Partitions<Option<Reassignment>> = topics.collect();
    let permission = permitted(call, Operation::Alter, Resource::Cluster);
    let (error_code, error_message) = error_fields(call, &permission);
    let condition = permission.and(limit(&mut asked));
    // The checks need the newest metadata, and the client's next request must see the changes.
    call.node.control.caught_up_soon().await;
    let run = |partition, wanted| alter_one(call, partition, wanted);
    let results = run_partitions(asked, condition, timeout(request.timeout_ms), run).await;
    call.node.control.caught_up_soon().await;
    let responses = results.into_iter().map(|(name, results)| {
        let partitions = results.into_iter().map(|(partition_index, result)| {
            let (error_code, error_message) = error_fields(call, &result);
            ReassignablePartitionResponse { partition_index, error_code, error_message }
        });
        ReassignableTopicResponse { name, partitions: partitions.collect() }
    });
    AlterPartitionReassignmentsResponse {
        error_code,
        error_message,
        allow_replication_factor_change: may_resize,
        responses: responses.collect(),
        ..AlterPartitionReassignmentsResponse::default()
    }
}

async fn alter_one(
    call: &Call,
    (name, partition): (ByteString, i32),
    wanted: Option<Reassignment>,
) -> Result<(), Refusal> {
    let topic = lookup::existing(call, &name)?;
    let change = async {
        match wanted {
            // Kafka checks the brokers before their number.
            Some(wanted) if !are_distinct_brokers(call, &wanted.brokers) => {
                reassign(&call.node, &call.caller, &topic, partition, Reassignment { may_resize: true, ..wanted }).await
            }
            Some(wanted) => reassign(&call.node, &call.caller, &topic, partition, wanted).await,
            None => cancel(&call.node, &call.caller, &topic, partition).await,
        }
    };
    let outcome = |why: &NotReassigned| match why {
        NotReassigned::Other(error) => Outcome::of(error),
        _ => Outcome::Failed(None),
    };
    let result = call.node.access.audit.with_outcome_by(change, outcome).await;
    result.map_err(|why| {
        let code = match why {
            NotReassigned::Moving | NotReassigned::TooLate(_) => ErrorCode::REASSIGNMENT_IN_PROGRESS,
            NotReassigned::NotMoving => ErrorCode::NO_REASSIGNMENT_IN_PROGRESS,
            NotReassigned::UnfitBrokers(why) => return Refusal::invalid_assignment(&why),
            NotReassigned::Other(error) => return error.into(),
        };
        Refusal::new(code, why.to_string())
    })
}

/// Returns whether `brokers` names at least one broker, only registered ones, and none twice.
fn are_distinct_brokers(call: &Call, brokers: &[i32]) -> bool {
    let named = call.node.table.with(|table| table.brokers().filter(|it| brokers.contains(&it.id.get())).count());
    named > 0 && named == brokers.len()
}

pub(super) async fn list(
    call: &Call,
    request: ListPartitionReassignmentsRequest,
) -> ListPartitionReassignmentsResponse {
    let result = list_moves(&call.node, &call.caller, pb::ListMovesRequest::default()).await.map_err(Refusal::from);
    let (error_code, error_message) = error_fields(call, &result);
    let wanted = request.topics.map(|topics| {
        lookup::partitions(call, topics.iter().map(|topic| (&*topic.name, topic.partition_indexes.as_slice())))
    });
    let rows = result.unwrap_or_default().moves.into_iter().filter_map(|moving| show(call, wanted.as_ref(), moving));
    let topics = by_topic(rows).map(|(name, partitions)| OngoingTopicReassignment { name, partitions }).collect();
    ListPartitionReassignmentsResponse { error_code, error_message, topics, ..Default::default() }
}

/// Converts a replica move to an entry of a `ListPartitionReassignments` response, and returns the entry with its topic
/// name.
///
/// `wanted` holds the partitions that the client asked for; `None` means all partitions. Returns `None` if the client
/// did not ask for the move's partition, or if the move neither adds nor removes a broker.
fn show(
    call: &Call,
    wanted: Option<&HashSet<TopicPartition>>,
    moving: pb::MoveDescription,
) -> Option<(ByteString, OngoingPartitionReassignment)> {
    let topic = lookup::topic(call, &moving.topic).ok()?;
    let tp = TopicPartition { topic: topic.id, partition: PartitionId::new(moving.partition) };
    let entry = topic.partition(tp.partition).filter(|_| wanted.is_none_or(|wanted| wanted.contains(&tp)))?;
    let target: Vec<i32> = entry.replicas().iter().map(|place| place.broker.get()).collect();
    // A damaged replica is replaced by a new one on the same broker. For Kafka, that is no reassignment.
    let adding: Vec<i32> = moving.adding.into_iter().filter(|broker| !moving.removing.contains(broker)).collect();
    let removing: Vec<i32> = moving.removing.into_iter().filter(|broker| !target.contains(broker)).collect();
    if adding.is_empty() && removing.is_empty() {
        return None;
    }
    let shown = OngoingPartitionReassignment {
        partition_index: moving.partition,
        replicas: [target.as_slice(), &removing].concat(),
        adding_replicas: adding,
        removing_replicas: removing,
    };
    Some((moving.topic.into(), shown))
}
