//! Creates topics and partitions the way Kafka's admin requests do: with an optional replica assignment, and a timeout
//! that the client chooses.
//!
//! Functions return once the change is committed. [`wait_for_leaders`] then waits for many topics at once.

use std::collections::BTreeMap;
use std::time::Duration;

use flowstone_coordination::metadata::commands::{AddPartitions, CreateTopic, MetadataCommand, MetadataReply};
use flowstone_protocol::peer::{AddTopicPartitionsRequest, AssignedBrokers, CreateAssignedTopicRequest};
use flowstone_protocol::{BrokerId, Error, TopicId, pb};
use futures::future::BoxFuture;

use super::describe::{described, well_named};
use super::odd_answer;
use super::ownership::check_may_outgrow_space;
use super::topics::{FOLLOW_UP_MAX, fresh_id, sent_id, served, warn_of_few_replicas};
use crate::access::{Caller, Operation, Resource};
use crate::cluster::broker_calls::{self as calls, Runs};
use crate::cluster::report::Reports;
use crate::node::Node;

/// A topic that a client wants to create.
#[derive(Debug)]
pub struct NewTopic {
    pub name: String,
    pub layout: Layout,
    pub configs: BTreeMap<String, String>,
    pub validate_only: bool,
}

/// Partitions and replicas of a new topic.
#[derive(Debug)]
pub enum Layout {
    /// The client gives only the number of partitions and the replication factor. For either number, 0 selects the
    /// default. The controller assigns the replicas to brokers.
    Counted { partitions: i32, replicas: i32 },
    /// The client assigns the replicas: one list of brokers for each partition.
    Assigned(Vec<AssignedBrokers>),
}

/// Creates a topic, and returns the controller's description of it. Unlike [`super::topics::create`], accepts names
/// that start with `__`, because Kafka tools use such names. The names of internal topics are still refused.
pub async fn create_topic(node: &Node, caller: &Caller, topic: NewTopic) -> Result<pb::TopicDescription, Error> {
    well_named(&topic.name)?;
    caller.check_change(Operation::Create, Resource::Topic(&topic.name), &topic)?;
    let NewTopic { name, layout, configs, validate_only } = topic;
    // The controller recognizes a repeated call by this id.
    let topic_id = fresh_id().to_bytes().to_vec().into();
    match layout {
        Layout::Counted { partitions, replicas } => {
            let request = pb::CreateTopicRequest {
                name,
                partitions,
                replication_factor: replicas,
                configs: configs.into_iter().map(|(key, value)| pb::ConfigEntry { key, value }).collect(),
                validate_only,
                request_id: topic_id,
            };
            node.control.run(node, caller, calls::CreateTopic(request)).await?.topic.ok_or_else(odd_answer)
        }
        Layout::Assigned(partitions) => {
            let configs = configs.into_iter().collect();
            let request = CreateAssignedTopicRequest { name, topic_id, configs, partitions, validate_only };
            node.control.run(node, caller, calls::CreateAssignedTopic(request)).await
        }
    }
}

impl Runs<calls::CreateAssignedTopic> for Node {
    fn run<'a>(
        &'a self,
        _caller: &'a Caller,
        calls::CreateAssignedTopic(request): calls::CreateAssignedTopic,
    ) -> BoxFuture<'a, Result<pb::TopicDescription, Error>> {
        Box::pin(async move {
            let assigned = broker_ids(request.partitions);
            let topic = CreateTopic {
                name: request.name,
                partitions: assigned.len() as i32,
                replication_factor: assigned.first().map_or(0, Vec::len) as i32,
                configs: request.configs.into_iter().collect(),
                topic_id: sent_id(&request.topic_id)?,
                seed: rand::random(),
                validate_only: request.validate_only,
            };
            let topic = decide(self, MetadataCommand::CreateAssignedTopic { topic, assigned }).await?;
            if !request.validate_only {
                warn_of_few_replicas(self, &topic.name, topic.replication_factor as usize);
            }
            Ok(topic)
        })
    }
}

/// Adds at least one partition to a topic, and returns the controller's description of the topic.
pub async fn add_partitions(
    node: &Node,
    caller: &Caller,
    request: AddTopicPartitionsRequest,
) -> Result<pb::TopicDescription, Error> {
    well_named(&request.name)?;
    caller.check_change(Operation::Alter, Resource::Topic(&request.name), &request)?;
    check_may_outgrow_space(node, caller, &request.name, request.total)?;
    node.control.run(node, caller, calls::AddTopicPartitions(request)).await
}

impl Runs<calls::AddTopicPartitions> for Node {
    fn run<'a>(
        &'a self,
        _caller: &'a Caller,
        calls::AddTopicPartitions(request): calls::AddTopicPartitions,
    ) -> BoxFuture<'a, Result<pb::TopicDescription, Error>> {
        Box::pin(async move {
            let command = AddPartitions {
                name: request.name,
                total: request.total,
                assigned: Some(broker_ids(request.partitions)).filter(|assigned| !assigned.is_empty()),
                seed: rand::random(),
                validate_only: request.validate_only,
            };
            decide(self, MetadataCommand::AddPartitions(command)).await
        })
    }
}

/// A topic whose new partitions are committed to the metadata, but may have no leaders yet.
#[derive(Clone, Copy, Debug)]
pub struct Created {
    pub id: TopicId,
    /// Number of partitions that the topic has now, including the new ones.
    pub partitions: usize,
}

impl Created {
    pub fn of(topic: &pb::TopicDescription) -> Result<Self, Error> {
        Ok(Self { id: sent_id(&topic.topic_id)?, partitions: topic.partitions.len() })
    }
}

/// Waits until this broker's metadata contains `topics`. Then waits until their partitions have leaders, but at most
/// for `timeout`.
#[inline(never)]
pub fn wait_for_leaders(node: &Node, topics: Vec<Created>, timeout: Duration) -> BoxFuture<'_, ()> {
    Box::pin(async move {
        if topics.is_empty() {
            return;
        }
        let deadline = tokio::time::Instant::now() + timeout.min(FOLLOW_UP_MAX);
        node.control.caught_up_soon().await;
        for Created { id, partitions } in topics {
            if tokio::time::timeout_at(deadline, served(node, id, partitions)).await.is_err() {
                return;
            }
        }
    })
}

async fn decide(node: &Node, command: MetadataCommand) -> Result<pb::TopicDescription, Error> {
    let MetadataReply::Topic(topic) = node.control.command(command).await? else { return Err(odd_answer()) };
    Ok(described(node, &topic, &Reports::default()))
}

fn broker_ids(partitions: Vec<AssignedBrokers>) -> Vec<Vec<BrokerId>> {
    partitions.into_iter().map(|assigned| assigned.broker_ids.into_iter().map(BrokerId::new).collect()).collect()
}
