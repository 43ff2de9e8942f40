//! Translates between the coordinator's partitions and the bytes of Kafka's consumer protocol, for the classic members
//! of a group whose partitions the coordinator assigns.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use flowstone_coordination::groups::commands::conversion::ConvertedMember;
use flowstone_coordination::groups::state::{Generation, Member};
use flowstone_kafka::messages::{CONSUMER_PROTOCOL_TYPE, ConsumerProtocolAssignment, ConsumerProtocolTopicPartitions};
use flowstone_protocol::{PartitionId, TopicName, TopicPartition};

use super::classic_members::subscription;
use crate::named_partitions::by_topic;
use crate::node::Node;

/// Name of the assignor of Kafka Streams. Its members fail on an assignment without that assignor's own data.
const STREAMS: &str = "stream";
/// Assignors that need no data in an assignment. librdkafka and sarama put a member's earlier partitions there.
const STICKY: [&str; 2] = ["sticky", "cooperative-sticky"];

/// Decodes subscriptions and assignments.
pub(super) struct Decoder<'a> {
    node: &'a Node,
    /// Topics of which partitions were left out, because this broker does not know them. They may be new and have an
    /// owner, so the result must not be used before this broker has caught up with the metadata.
    pub(super) unknown: BTreeSet<String>,
}

impl<'a> Decoder<'a> {
    pub(super) fn new(node: &'a Node) -> Self {
        Self { node, unknown: BTreeSet::new() }
    }

    /// Sets the topics and the rack of `member` from its classic protocols. Returns the partitions that it claims.
    ///
    /// # Errors
    /// The reason why the coordinator cannot assign partitions to this member.
    pub(super) fn subscribe(
        &mut self,
        protocol_type: &str,
        member: &mut Member,
    ) -> Result<Vec<TopicPartition>, &'static str> {
        if protocol_type != CONSUMER_PROTOCOL_TYPE || member.offered(STREAMS).is_some() {
            return Err("the group is not one of plain consumers");
        }
        let mut subscriptions = member.classic_protocols.iter().map(|protocol| subscription(&protocol.metadata));
        let first = subscriptions.next().flatten().ok_or("a member's subscription is malformed")?;
        // Some clients list their partitions only for their cooperative assignors.
        let mut claimed = first.owned_partitions;
        claimed.extend(subscriptions.flatten().flat_map(|other| other.owned_partitions));
        let names = first.topics.iter().map(|name| name.to_string());
        let topics: BTreeSet<String> = names.filter(|name| TopicName::new(name.as_str()).is_ok()).collect();
        member.topics = topics.into_iter().collect();
        member.rack = first.rack_id.unwrap_or_default().to_string();
        Ok(self.partitions(&claimed))
    }

    /// Decodes a member of a classic group.
    ///
    /// # Errors
    /// The reason why the group cannot be converted.
    pub(super) fn converted(
        &mut self,
        generation: &Generation,
        id: Arc<str>,
        mut member: Member,
    ) -> Result<ConvertedMember, &'static str> {
        let claimed = self.subscribe(&generation.protocol_type, &mut member)?;
        let assignment = match member.assignment.is_empty() {
            true => ConsumerProtocolAssignment::default(),
            false => ConsumerProtocolAssignment::decode(member.assignment.clone())
                .map_err(|_| "a member's assignment is malformed")?,
        };
        let has_data = assignment.user_data.as_ref().is_some_and(|data| !data.is_empty());
        if has_data && !STICKY.contains(&generation.protocol.as_str()) {
            return Err("the group's assignments carry data of their assignor");
        }
        Ok(ConvertedMember { id, member, assigned: self.partitions(&assignment.assigned_partitions), claimed })
    }

    /// Returns the partitions that exist, sorted and each once.
    fn partitions(&mut self, topics: &[ConsumerProtocolTopicPartitions]) -> Vec<TopicPartition> {
        let mut found = BTreeSet::new();
        for named in topics {
            let topic = self.node.table.with(|table| table.topic_named(&named.topic).cloned());
            let mut is_whole = true;
            for partition in named.partitions.iter().map(|number| PartitionId::new(*number)) {
                match topic.as_ref().filter(|topic| topic.partition(partition).is_some()) {
                    Some(topic) => drop(found.insert(TopicPartition { topic: topic.id, partition })),
                    None => is_whole = false,
                }
            }
            if !is_whole {
                self.unknown.insert(named.topic.to_string());
            }
        }
        found.into_iter().collect()
    }
}

/// Encodes `partitions` as an assignment for the classic `member`, in the version of its subscription. Leaves out the
/// topics that this broker does not know.
pub(super) fn assignment(node: &Node, member: &Member, partitions: &[TopicPartition]) -> Bytes {
    let topics = by_topic(node, partitions.iter().copied()).into_iter().filter(|topic| !topic.name.is_empty());
    let topics = topics.map(|topic| ConsumerProtocolTopicPartitions {
        topic: topic.name.into(),
        partitions: topic.partitions.iter().map(|partition| partition.get()).collect(),
    });
    let version = member.classic_protocols.first().and_then(|protocol| protocol.metadata.first_chunk().copied());
    let assignment = ConsumerProtocolAssignment { assigned_partitions: topics.collect(), user_data: None };
    // Encoding fails only for names that are far longer than a topic's can be.
    assignment.encode(version.map_or(0, i16::from_be_bytes)).unwrap_or_default()
}
