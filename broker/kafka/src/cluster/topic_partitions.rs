//! `DescribeTopicPartitions`: lists the partitions of topics, with their in-sync replicas, in a paginated response.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::ops::Range;
use std::sync::Arc;

use bytestring::ByteString;
use flowstone_broker_node::access::Resource;
use flowstone_broker_node::cluster::report::Reports;
use flowstone_coordination::metadata::table::Topic;
use flowstone_kafka::ErrorCode;
use flowstone_kafka::messages::{
    DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse, DescribeTopicPartitionsResponsePartition,
    DescribeTopicPartitionsResponseTopic, TopicPartitionsCursor,
};
use flowstone_protocol::{BrokerId, TopicId, TopicPartition};
use uuid::Uuid;

use super::allowed_operations::allowed_operations;
use super::view::{ClientView, PartitionState};
use crate::call::Call;
use crate::topic_names::TopicName;

/// Maximum number of partitions in a response.
const PARTITIONS_MAX: usize = 2_000;

/// One topic in a response page: the range of its partitions to describe, or an error.
struct Part {
    name: ByteString,
    topic: Result<(Arc<Topic>, Range<usize>), ErrorCode>,
}

pub(super) async fn describe_topic_partitions(
    call: &Call,
    request: DescribeTopicPartitionsRequest,
) -> DescribeTopicPartitionsResponse {
    // As in Kafka, a cursor must point into the requested topics.
    let is_asked = |name: &ByteString| request.topics.is_empty() || request.topics.iter().any(|it| it.name == *name);
    if request.cursor.as_ref().is_some_and(|cursor| cursor.partition_index < 0 || !is_asked(&cursor.topic_name)) {
        let topics = request.topics.into_iter().map(|topic| DescribeTopicPartitionsResponseTopic {
            error_code: ErrorCode::INVALID_REQUEST,
            name: Some(topic.name),
            ..DescribeTopicPartitionsResponseTopic::default()
        });
        return DescribeTopicPartitionsResponse { topics: topics.collect(), ..Default::default() };
    }
    let by_name = |name: ByteString| TopicName { name, id: Uuid::nil() };
    let named: BTreeSet<ByteString> = request.topics.into_iter().map(|topic| topic.name).collect();
    let asked: Vec<TopicName> = named.into_iter().map(by_name).collect();
    let view = ClientView::with_topics(call, &asked).await;
    // Both lists are sorted by name, as the cursor needs it.
    let topics: Vec<(ByteString, Result<Arc<Topic>, ErrorCode>)> = if asked.is_empty() {
        view.topics().map(|topic| (topic.name.as_str().into(), Ok(Arc::clone(topic)))).collect()
    } else {
        asked.into_iter().map(|topic| (topic.name.clone(), view.topic(&topic).cloned())).collect()
    };
    let limit = usize::try_from(request.response_partition_limit).unwrap_or_default().clamp(1, PARTITIONS_MAX);
    let (parts, next_cursor) = page(topics, request.cursor.as_ref(), limit);

    let in_sync = in_sync_replicas(call, &parts).await;
    let topics = parts.into_iter().map(|Part { name, topic }| match topic {
        Ok((topic, range)) => {
            let partitions = view.partitions(&topic).skip(range.start).take(range.len());
            DescribeTopicPartitionsResponseTopic {
                error_code: ErrorCode::NONE,
                name: Some(name),
                topic_id: Uuid::from_bytes(topic.id.to_bytes()),
                is_internal: topic.internal,
                partitions: partitions.map(|partition| described(topic.id, partition, &in_sync)).collect(),
                topic_authorized_operations: allowed_operations(&call.caller, Resource::Topic(&topic.name)),
            }
        }
        Err(error_code) => DescribeTopicPartitionsResponseTopic {
            error_code,
            topic_authorized_operations: match error_code {
                ErrorCode::TOPIC_AUTHORIZATION_FAILED => i32::MIN,
                _ => allowed_operations(&call.caller, Resource::Topic(flowstone_broker_node::names::repeated(&name))),
            },
            name: Some(name),
            ..DescribeTopicPartitionsResponseTopic::default()
        },
    });
    DescribeTopicPartitionsResponse { topics: topics.collect(), next_cursor, ..Default::default() }
}

/// Selects one page of a `DescribeTopicPartitions` response: at most `limit` partitions of `topics`, starting at the
/// request's `cursor`. Also returns the cursor for the next page.
fn page(
    topics: Vec<(ByteString, Result<Arc<Topic>, ErrorCode>)>,
    cursor: Option<&TopicPartitionsCursor>,
    limit: usize,
) -> (Vec<Part>, Option<TopicPartitionsCursor>) {
    let (mut parts, mut left) = (Vec::new(), limit);
    for (name, topic) in topics {
        let first = match cursor {
            Some(cursor) if name < cursor.topic_name => continue,
            Some(cursor) if name == cursor.topic_name => usize::try_from(cursor.partition_index).unwrap_or_default(),
            _ => 0,
        };
        let next = |partition: usize| TopicPartitionsCursor {
            topic_name: name.clone(),
            partition_index: i32::try_from(partition).unwrap_or(i32::MAX),
        };
        if left == 0 {
            return (parts, Some(next(first)));
        }
        let topic = match topic {
            Ok(topic) => topic,
            Err(code) => {
                parts.push(Part { name, topic: Err(code) });
                continue;
            }
        };
        let end = topic.partitions.len();
        let first = first.min(end);
        let range = first..end.min(first + left);
        left -= range.len();
        let cursor = (range.end < end).then(|| next(range.end));
        parts.push(Part { name, topic: Ok((topic, range)) });
        if cursor.is_some() {
            return (parts, cursor);
        }
    }
    (parts, None)
}

/// Returns the in-sync replicas of each partition in `parts`, by asking the brokers that lead these partitions.
async fn in_sync_replicas(call: &Call, parts: &[Part]) -> HashMap<TopicPartition, Vec<i32>> {
    let node = &call.node;
    let entries = || {
        let parts = parts.iter().filter_map(|part| part.topic.as_ref().ok());
        parts.flat_map(|(topic, range)| topic.entries().skip(range.start).take(range.len()))
    };
    let leaders: HashSet<BrokerId> = entries().filter_map(|(tp, entry)| node.led(tp, entry.leader()).by).collect();
    let topics: HashSet<TopicId> = entries().map(|(tp, _)| tp.topic).collect();
    let topics: Vec<TopicId> = topics.into_iter().collect();
    if topics.is_empty() {
        return HashMap::new();
    }
    let reports = Reports::of(node, leaders, &topics).await;
    let (leaders, rows) = (reports.leaders(), reports.rows());
    let known = entries().filter_map(|(tp, entry)| {
        let (_, report) = leaders.get(&tp)?;
        // As in Kafka, the replicas that a move will remove count until it has removed them.
        let mut in_sync = Vec::new();
        for place in entry.places().filter(|place| rows.is_in_sync(tp, place, report)) {
            // A broker whose replica was lost has both a new replica and a leaving one.
            if !in_sync.contains(&place.broker.get()) {
                in_sync.push(place.broker.get());
            }
        }
        Some((tp, in_sync))
    });
    known.collect()
}

fn described(
    topic: TopicId,
    partition: PartitionState,
    in_sync: &HashMap<TopicPartition, Vec<i32>>,
) -> DescribeTopicPartitionsResponsePartition {
    let tp = TopicPartition { topic, partition: partition.partition.into() };
    DescribeTopicPartitionsResponsePartition {
        error_code: partition.error_code,
        partition_index: partition.partition,
        leader_id: partition.leader,
        leader_epoch: partition.leader_epoch,
        replica_nodes: partition.replicas,
        // No leader vouches for a replica of a partition whose leader does not answer.
        isr_nodes: in_sync.get(&tp).cloned().unwrap_or_default(),
        // Java's client fails if these are null. Elections need a majority, so no other replicas may lead.
        eligible_leader_replicas: Some(Vec::new()),
        last_known_elr: Some(Vec::new()),
        offline_replicas: partition.dead,
    }
}

#[cfg(test)]
mod tests {
    use flowstone_protocol::{ControlFormat, Offset};

    use super::*;

    /// Builds a test topic with the given name and number of partitions. No replicas are assigned to the partitions.
    fn topic(name: &str, partitions: usize) -> (ByteString, Result<Arc<Topic>, ErrorCode>) {
        use flowstone_coordination::metadata::change::{Assignment, PartitionEntry};

        let topic = Topic {
            id: TopicId::new(1),
            name: name.to_owned(),
            replication_factor: 1,
            internal: false,
            overrides: Default::default(),
            control_format: ControlFormat::WithoutOffset,
            partitions: (0..partitions).map(|_| PartitionEntry::new(Assignment::new(Vec::new()))).collect(),
            changed_at: Offset::ZERO,
            had_local_limit: false,
            was_rearranged: false,
            origins: Arc::default(),
            former_names: Arc::default(),
            returns: 0,
            absence: None,
            mirror: None,
            is_frozen: false,
            writers_version: 0,
            lost: Default::default(),
        };
        (name.into(), Ok(Arc::new(topic)))
    }

    #[test]
    fn pages_contain_every_partition_once() {
        let topics = || {
            let unknown = ("c".into(), Err(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION));
            vec![topic("a", 3), topic("b", 4), unknown, topic("d", 1)]
        };
        for limit in 1..9 {
            let (mut seen, mut errors, mut cursor) = (Vec::new(), 0, None);
            loop {
                let (parts, next) = page(topics(), cursor.as_ref(), limit);
                let before = seen.len();
                for Part { name, topic } in parts {
                    match topic {
                        Ok((_, range)) => seen.extend(range.map(|partition| format!("{name}{partition}"))),
                        Err(_) => errors += 1,
                    }
                }
                assert!(seen.len() - before <= limit);
                cursor = next;
                if cursor.is_none() {
                    break;
                }
            }
            assert_eq!(seen, ["a0", "a1", "a2", "b0", "b1", "b2", "b3", "d0"], "limit {limit}");
            assert!(errors >= 1);
        }
    }

    #[test]
    fn cursor_of_deleted_topic_continues_with_the_next() {
        let cursor = TopicPartitionsCursor { topic_name: "b".into(), partition_index: 2 };
        let (parts, next) = page(vec![topic("a", 3), topic("c", 2)], Some(&cursor), 10);
        assert_eq!(parts.len(), 1);
        assert!(parts[0].name == "c" && next.is_none());
        assert_eq!(parts[0].topic.as_ref().map(|(_, range)| range.clone()), Ok(0..2));
    }
}
