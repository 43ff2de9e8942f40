//! The partitions in the requests and responses of share sessions: whether this broker serves them, and where else.

use std::collections::BTreeMap;

use flowstone_broker_node::access::Operation;
use flowstone_coordination::metadata::queues::Queue;
use flowstone_kafka::ErrorCode as Code;
use flowstone_kafka::messages::{LeaderIdAndEpoch, NodeEndpoint};
use flowstone_protocol::{PartitionId, TopicId, TopicPartition};
use uuid::Uuid;

use super::refusals::Refused;
use crate::call::Call;
use crate::cluster::current_leader;
use crate::topic_names::TopicName;

/// Partitions that cannot be served, each with the reason.
pub(super) type Faults = BTreeMap<TopicPartition, Refused>;

pub(super) fn partition_of(topic: Uuid, partition: i32) -> TopicPartition {
    TopicPartition::new(TopicId::from_bytes(topic.into_bytes()), PartitionId::new(partition))
}

/// Returns those of the sorted `partitions` that the caller cannot use at this broker. `queue` is `None` if the share
/// group is unknown.
pub(super) fn faults(
    call: &Call,
    queue: Option<&Queue>,
    partitions: &mut dyn Iterator<Item = &TopicPartition>,
) -> Faults {
    let (mut faults, mut last) = (Faults::new(), None);
    for &tp in partitions {
        last.take_if(|(topic, _)| *topic != tp.topic);
        let (_, count) = last.get_or_insert_with(|| (tp.topic, partition_count(call, queue, tp.topic)));
        let fault = match count {
            Err(refused) => refused.clone(),
            Ok(count) if !usize::try_from(tp.partition.get()).is_ok_and(|number| number < *count) => {
                Refused::new(Code::UNKNOWN_TOPIC_OR_PARTITION, "the topic has no such partition")
            }
            Ok(_) if call.node.leader(tp).by != Some(call.node.id) => {
                Refused::new(Code::NOT_LEADER_OR_FOLLOWER, "this broker does not lead the partition")
            }
            Ok(_) => continue,
        };
        faults.insert(tp, fault);
    }
    faults
}

/// Returns the `current_leader` of a partition with these error codes. Adds the leader's address to `endpoints`.
pub(super) fn leader_hint(
    call: &Call,
    tp: TopicPartition,
    codes: &[Code],
    endpoints: &mut Vec<NodeEndpoint>,
) -> LeaderIdAndEpoch {
    if codes.iter().all(|code| *code == Code::NONE) {
        // Kafka's default of this field.
        return LeaderIdAndEpoch { leader_id: 0, leader_epoch: 0 };
    }
    // With any error, franz-go would follow that default to broker 0.
    let is_elsewhere = codes.contains(&Code::NOT_LEADER_OR_FOLLOWER) && call.node.leader(tp).by != Some(call.node.id);
    is_elsewhere.then(|| current_leader(call, tp, endpoints)).flatten().unwrap_or_default()
}

/// Groups the rows of sorted partitions by topic.
pub(super) fn by_topic<R>(rows: impl Iterator<Item = (TopicPartition, R)>) -> impl Iterator<Item = (Uuid, Vec<R>)> {
    let mut topics: Vec<(Uuid, Vec<R>)> = Vec::new();
    for (tp, row) in rows {
        let id = Uuid::from_bytes(tp.topic.to_bytes());
        match topics.last_mut() {
            Some((last, rows)) if *last == id => rows.push(row),
            _ => topics.push((id, vec![row])),
        }
    }
    topics.into_iter()
}

/// Returns the number of partitions of a topic that the caller may read, and that the queue has.
fn partition_count(call: &Call, queue: Option<&Queue>, id: TopicId) -> Result<usize, Refused> {
    let named = TopicName { name: Default::default(), id: Uuid::from_bytes(id.to_bytes()) };
    call.permitted_topic(Operation::Read, &named).map_err(|error| Refused::of_topic(call, error))?;
    let topic = call.node.table.with(|table| table.topic(id).cloned());
    let topic = topic.filter(|topic| queue.is_some_and(|queue| queue.reads(&topic.name)));
    let why = "the share group does not have this topic; subscribe to it with a heartbeat";
    topic.map(|topic| topic.partitions.len()).ok_or_else(|| Refused::new(Code::UNKNOWN_TOPIC_OR_PARTITION, why))
}
