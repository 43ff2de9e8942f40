//! Calls of the gRPC service `Admin` for topics.

use std::sync::Arc;
use std::time::Duration;

use flowstone_coordination::config::given;
use flowstone_coordination::config::topic::{has_key_index, known_key};
use flowstone_coordination::metadata::change::PartitionEntry;
use flowstone_coordination::metadata::commands::{
    AlterTopic, CreateTopic, DeletedCommand, MetadataCommand, MetadataReply, MirrorCommand, check_may_trim,
    unknown_topic_id,
};
use flowstone_coordination::metadata::table::{MetadataTable, Topic};
use flowstone_protocol::peer::DeleteTopicByIdRequest;
use flowstone_protocol::{Error, ErrorCode, Offset, PartitionId, TopicId, TopicPartition, pb};
use flowstone_replication::{Reply, TrimTo};
use futures::future::BoxFuture;
use tokio::sync::oneshot;

use super::describe::{describe, described, named, well_named};
use super::keeping::check_undoable;
use super::odd_answer;
use super::ownership::check_may_outgrow_space;
use super::protection::{check_copier, check_settings_change};
use crate::access::{Caller, Operation, Resource};
use crate::cluster::broker_calls::{self as calls, Runs, send_for};
use crate::cluster::controller_client::FORWARD_MAX;
use crate::cluster::report::Reports;
use crate::node::Node;
use crate::partitions::open::LocalReplica;
use crate::routing::local_replica;

/// Maximum time that an admin response is delayed so that the brokers can apply a committed topic change. Clients that
/// use the topic before the change is applied get a retriable error.
pub(super) const FOLLOW_UP_MAX: Duration = Duration::from_secs(10);
/// Maximum number of brokers that a `TrimPartition` request tries while it follows redirects to the partition's leader.
const HOPS_MAX: usize = 3;

#[inline(never)]
pub fn create<'a>(
    node: &'a Node,
    caller: &'a Caller,
    mut request: pb::CreateTopicRequest,
) -> BoxFuture<'a, Result<pb::CreateTopicResponse, Error>> {
    Box::pin(async move {
        well_named(&request.name)?;
        caller.check_change(Operation::Create, Resource::Topic(&request.name), &request)?;
        refuse_internal_look(&request.name)?;
        refuse_given(&request.name, request.configs.iter().map(|entry| &entry.key))?;
        let validate_only = request.validate_only;
        // The new topic's id is chosen once, by the client or here. If the first response is lost and the request
        // repeated, the controller recognises the request by this id.
        if request.request_id.is_empty() {
            request.request_id = fresh_id().to_bytes().to_vec().into();
        } else if TopicId::from_slice(&request.request_id).is_none() {
            return Err(Error::new(
                ErrorCode::InvalidRequest,
                format!("`request_id` has {} bytes; send 16, or leave it out", request.request_id.len()),
            ));
        }
        let response = node.control.run(node, caller, calls::CreateTopic(request)).await?;
        let topic = followed(node, response.topic, validate_only).await.map(|topic| visible(caller, topic));
        Ok(pb::CreateTopicResponse { topic })
    })
}

/// Refuses a `name` that looks like the name of an internal topic: it starts with `__` and contains no `.` or `-`.
/// Existing clients expect the broker to refuse such names for new topics. Names like `__debezium-heartbeat.orders` are
/// allowed, because tools use them.
pub fn refuse_internal_look(name: &str) -> Result<(), Error> {
    if !name.starts_with("__") || name.contains(['.', '-']) {
        return Ok(());
    }
    let message =
        format!("`{name}`: names like `__word` are reserved for the cluster's own topics; choose another name");
    Err(Error::new(ErrorCode::InternalTopic, message).with_topic(name))
}

/// Refuses the keys of given texts (see [`given`]) as unknown. The controller would store them unchecked.
pub fn refuse_given<'a>(topic: &str, keys: impl Iterator<Item = &'a String>) -> Result<(), Error> {
    let mut texts = keys.filter(|key| given::is_key(key));
    texts.try_for_each(|key| known_key(key).map(drop)).map_err(|error| error.with_topic(topic))
}

/// Returns a random id for a new topic.
pub fn fresh_id() -> TopicId {
    TopicId::new(uuid::Uuid::new_v4().as_u128())
}

/// Parses a topic id that another broker has sent.
pub(super) fn sent_id(id: &[u8]) -> Result<TopicId, Error> {
    let malformed = || Error::new(ErrorCode::InvalidRequest, format!("a topic id has 16 bytes, not {}", id.len()));
    TopicId::from_slice(id).ok_or_else(malformed)
}

impl Runs<calls::CreateTopic> for Node {
    fn run<'a>(
        &'a self,
        _caller: &'a Caller,
        calls::CreateTopic(request): calls::CreateTopic,
    ) -> BoxFuture<'a, Result<pb::CreateTopicResponse, Error>> {
        Box::pin(async move {
            let command = CreateTopic {
                name: request.name,
                partitions: request.partitions,
                replication_factor: request.replication_factor,
                configs: entries(request.configs),
                topic_id: TopicId::from_slice(&request.request_id).unwrap_or_else(fresh_id),
                seed: rand::random(),
                validate_only: request.validate_only,
            };
            let MetadataReply::Topic(topic) = self.control.command(MetadataCommand::CreateTopic(command)).await? else {
                return Err(odd_answer());
            };
            if !request.validate_only {
                warn_of_few_replicas(self, &topic.name, topic.replication_factor as usize);
            }
            Ok(pb::CreateTopicResponse { topic: Some(described(self, &topic, &Reports::default())) })
        })
    }
}

/// Logs a warning if a new topic has two replicas, or one although the cluster has brokers for three. Kafka's protocol
/// cannot carry a warning to the client.
pub(super) fn warn_of_few_replicas(node: &Node, topic: &str, replicas: usize) {
    if replicas == 1 && node.table.with(|table| table.brokers().count()) >= 3 {
        tracing::warn!(
            %topic,
            "the new topic has 1 replica: a partition stops while its broker is down or restarts, and loses its \
             records with that broker's disk; use 3 replicas"
        );
    } else if replicas == 2 {
        tracing::warn!(
            %topic,
            "the new topic has 2 replicas, and a majority of 2 is both: it stops while either broker is down or \
             restarts; use 3 replicas"
        );
    }
}

#[inline(never)]
pub fn alter<'a>(
    node: &'a Node,
    caller: &'a Caller,
    request: pb::AlterTopicRequest,
) -> BoxFuture<'a, Result<pb::AlterTopicResponse, Error>> {
    Box::pin(async move {
        well_named(&request.name)?;
        if request.partitions != 0 {
            caller.check_change(Operation::Alter, Resource::Topic(&request.name), &request)?;
            check_may_outgrow_space(node, caller, &request.name, request.partitions)?;
        }
        if !request.set.is_empty() || !request.unset.is_empty() {
            check_settings_change(caller, &request, &request)?;
        }
        if request.partitions == 0 && request.set.is_empty() && request.unset.is_empty() {
            caller.check(Operation::Describe, Resource::Topic(&request.name))?;
        }
        check_copier(caller, &request.name, &request.mirror)?;
        refuse_given(&request.name, request.set.iter().map(|entry| &entry.key).chain(&request.unset))?;
        let validate_only = request.validate_only;
        let response = node.control.run(node, caller, calls::AlterTopic(request)).await?;
        let topic = followed(node, response.topic, validate_only).await.map(|topic| visible(caller, topic));
        Ok(pb::AlterTopicResponse { topic })
    })
}

impl Runs<calls::AlterTopic> for Node {
    fn run<'a>(
        &'a self,
        _caller: &'a Caller,
        calls::AlterTopic(request): calls::AlterTopic,
    ) -> BoxFuture<'a, Result<pb::AlterTopicResponse, Error>> {
        Box::pin(async move {
            let change = AlterTopic {
                name: request.name,
                set: entries(request.set),
                unset: request.unset,
                partitions: request.partitions,
                seed: rand::random(),
                validate_only: request.validate_only,
            };
            let command = match request.mirror {
                mirror if mirror.is_empty() => MetadataCommand::AlterTopic(change),
                mirror => MetadataCommand::Mirror(MirrorCommand::Follow { change, mirror }),
            };
            let MetadataReply::Topic(topic) = self.control.command(command).await? else {
                return Err(odd_answer());
            };
            Ok(pb::AlterTopicResponse { topic: Some(described(self, &topic, &Reports::default())) })
        })
    }
}

/// Waits until a topic change has reached this broker and every partition has a leader, then describes the topic.
/// `told` is the description that the controller returned. If `validate_only` is set, returns `told` without waiting.
async fn followed(
    node: &Node,
    told: Option<pb::TopicDescription>,
    validate_only: bool,
) -> Option<pb::TopicDescription> {
    let told = told?;
    let id = TopicId::from_slice(&told.topic_id)?;
    if validate_only {
        return Some(told);
    }
    // If this takes too long, the change is committed nevertheless.
    drop(tokio::time::timeout(node.control.prolonged(FOLLOW_UP_MAX), reached(node, id, told.partitions.len())).await);
    match node.table.with(|table| table.topic(id).cloned()) {
        Some(topic) => Some(describe(node, &topic).await),
        None => Some(told),
    }
}

/// Waits until this broker's metadata shows at least `partitions` partitions of the topic, and each partition has a
/// leader or has failed to open. Stops waiting if the topic is deleted.
pub(crate) async fn reached(node: &Node, id: TopicId, partitions: usize) {
    let is_deleted = node.control.caught_up().await.is_ok() && node.table.with(|table| table.topic(id).is_none());
    if !is_deleted {
        served(node, id, partitions).await;
    }
}

/// Waits until a topic has at least `partitions` partitions in this broker's metadata. Also waits until each partition
/// has a leader or has failed to open. Stops waiting if the topic is deleted meanwhile. Otherwise a client that waits
/// for the creation would repeat its request, and so bring the topic back.
///
/// Unlike [`reached`], this function does not first wait for the metadata to catch up with the controller.
pub(super) async fn served(node: &Node, id: TopicId, partitions: usize) {
    let (mut replicas, mut changes) = (node.replicas.changes(), node.table.changes());
    let is_served = |tp: TopicPartition, entry: &PartitionEntry| {
        let slot = node.replicas.get(tp);
        let is_here = entry.replicas().iter().any(|place| place.broker == node.id);
        match slot {
            Some(LocalReplica::Failed(_) | LocalReplica::Refused(_)) => true,
            Some(LocalReplica::Open(_)) => node.led(tp, entry.leader()).by.is_some(),
            _ => !is_here && node.led(tp, entry.leader()).by.is_some(),
        }
    };
    // Partitions below this number were found served. They are not checked again after each of thousands of changes.
    let mut served = 0;
    let mut was_known = false;
    loop {
        replicas.borrow_and_update();
        changes.borrow_and_update();
        if let Some(topic) = node.table.with(|table| table.topic(id).cloned()) {
            served += topic.entries().skip(served).take_while(|(tp, entry)| is_served(*tp, entry)).count();
            if served >= partitions.max(topic.partitions.len()) {
                return;
            }
            was_known = true;
        } else if was_known {
            return;
        }
        tokio::select! {
            changed = replicas.changed() => if changed.is_err() { return },
            changed = changes.changed() => if changed.is_err() { return },
        }
    }
}

#[inline(never)]
pub fn delete<'a>(
    node: &'a Node,
    caller: &'a Caller,
    request: pb::DeleteTopicRequest,
) -> BoxFuture<'a, Result<pb::DeleteTopicResponse, Error>> {
    Box::pin(async move {
        well_named(&request.name)?;
        caller.check_change(Operation::Delete, Resource::Topic(&request.name), &request)?;
        if !request.now {
            check_undoable(node, &request.name).await?;
        }
        let response = node.control.run(node, caller, calls::DeleteTopic(request)).await?;
        // Waits briefly, so that the client's next call to this broker no longer finds the topic.
        node.control.caught_up_soon().await;
        Ok(response)
    })
}

impl Runs<calls::DeleteTopic> for Node {
    fn run<'a>(
        &'a self,
        caller: &'a Caller,
        calls::DeleteTopic(request): calls::DeleteTopic,
    ) -> BoxFuture<'a, Result<pb::DeleteTopicResponse, Error>> {
        Box::pin(async move {
            let pb::DeleteTopicRequest { name, now } = request;
            let command = if now {
                MetadataCommand::DeleteTopic { name }
            } else {
                MetadataCommand::Deleted(DeletedCommand::DeleteNamed { name, by: caller.principal().to_owned() })
            };
            let MetadataReply::Deleted(topic) = self.control.command(command).await? else {
                return Err(odd_answer());
            };
            let kept_until = self.table.with(|table| Some(table.deleted_topics().get(topic)?.deletion.until.get()));
            Ok(pb::DeleteTopicResponse {
                topic_id: topic.to_bytes().to_vec().into(),
                kept_until_ms: kept_until.unwrap_or_default(),
            })
        })
    }
}

/// Deletes the topic `name` for a Kafka client, and returns its id. Such a client cannot ask for a final deletion, so the
/// topic goes even if it cannot be kept.
pub async fn delete_unpromised(node: &Node, caller: &Caller, name: &str) -> Result<TopicId, Error> {
    well_named(name)?;
    let request = pb::DeleteTopicRequest { name: name.to_owned(), now: false };
    caller.check_change(Operation::Delete, Resource::Topic(name), &request)?;
    // The name may have just passed to another topic.
    node.control.caught_up_soon().await;
    let id = named(node, name).await?.id;
    send_deletion(node, caller, id).await.map(|()| id)
}

/// Like [`delete_unpromised`], for the topic with this id. Returns its name. A newer topic with the same name is not affected.
pub async fn delete_by_id(node: &Node, caller: &Caller, id: TopicId) -> Result<String, Error> {
    let name = || node.table.with(|table| table.topic(id).map(|topic| topic.name.clone()));
    if name().is_none() {
        node.control.caught_up_soon().await;
    }
    let name = name().ok_or_else(|| unknown_topic_id(id))?;
    caller.check_change(Operation::Delete, Resource::Topic(&name), &id)?;
    send_deletion(node, caller, id).await.map(|()| name)
}

async fn send_deletion(node: &Node, caller: &Caller, id: TopicId) -> Result<(), Error> {
    let request = DeleteTopicByIdRequest { topic_id: id.to_bytes().to_vec().into() };
    node.control.run(node, caller, calls::DeleteTopicById(request)).await?;
    node.control.caught_up_soon().await;
    Ok(())
}

impl Runs<calls::DeleteTopicById> for Node {
    fn run<'a>(
        &'a self,
        caller: &'a Caller,
        calls::DeleteTopicById(request): calls::DeleteTopicById,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let delete =
                DeletedCommand::Delete { topic: sent_id(&request.topic_id)?, by: caller.principal().to_owned() };
            self.control.command(MetadataCommand::Deleted(delete)).await.map(drop)
        })
    }
}

pub async fn describe_named(
    node: &Node,
    caller: &Caller,
    request: pb::DescribeTopicRequest,
) -> Result<pb::DescribeTopicResponse, Error> {
    caller.check(Operation::Describe, Resource::Topic(&request.name))?;
    let topic = named(node, &request.name).await?;
    Ok(pb::DescribeTopicResponse { topic: Some(visible(caller, describe(node, &topic).await)) })
}

/// Removes the settings from a topic's description if the caller may not read them.
fn visible(caller: &Caller, mut topic: pb::TopicDescription) -> pb::TopicDescription {
    if !caller.may(Operation::DescribeConfigs, Resource::Topic(&topic.name)) {
        topic.configs.clear();
        topic.parcels_unused.clear();
    }
    topic
}

#[inline(never)]
pub fn trim<'a>(
    node: &'a Node,
    caller: &'a Caller,
    request: pb::TrimPartitionRequest,
) -> BoxFuture<'a, Result<pb::TrimPartitionResponse, Error>> {
    Box::pin(async move {
        well_named(&request.topic)?;
        caller.check_change(Operation::Delete, Resource::Topic(&request.topic), &request)?;
        check_copier(caller, &request.topic, &request.mirror)?;
        let topic = named(node, &request.topic).await?;
        let tp = TopicPartition { topic: topic.id, partition: PartitionId::new(request.partition) };
        let mut to = node.leader(tp).by.filter(|leader| *leader != node.id);
        let call = calls::TrimPartition(request);
        for _ in 0..HOPS_MAX {
            let trimmed = match to {
                None => node.run(caller, call.clone()).await,
                Some(leader) => send_for(caller, &node.control.peers, leader, &call, FORWARD_MAX).await,
            };
            match trimmed {
                Err(Error { code: ErrorCode::NotLeader, leader_hint: Some((leader, _)), .. }) => {
                    to = (leader != node.id).then_some(leader);
                }
                trimmed => return trimmed,
            }
        }
        Err(Error::new(ErrorCode::NoLeader, "the partition's leader changes too often; try again")
            .with_topic(topic.name.as_str())
            .with_partition(tp.partition))
    })
}

impl Runs<calls::TrimPartition> for Node {
    fn run<'a>(
        &'a self,
        _caller: &'a Caller,
        calls::TrimPartition(request): calls::TrimPartition,
    ) -> BoxFuture<'a, Result<pb::TrimPartitionResponse, Error>> {
        Box::pin(async move {
            // The topic may have just been protected through another broker.
            self.control.caught_up_soon().await;
            let topic = named(self, &request.topic).await?;
            check_may_trim(&topic, &request.mirror)?;
            let tp = TopicPartition { topic: topic.id, partition: PartitionId::new(request.partition) };
            let partition = local_replica(self, tp)?;
            let to = match request.offset {
                -1 => TrimTo::HighWatermark,
                offset => {
                    let status = partition.replica.status();
                    // An offset at or below the start of the log is not an error, so that a trim can be repeated.
                    if offset < 0 || (status.is_ready() && Offset::new(offset) > status.high_watermark) {
                        let error = Error::new(
                            ErrorCode::OffsetOutOfRange,
                            format!(
                                "offset {offset} is out of range: the partition begins at {} and ends at {}; trim to one of \
                                 these, or to -1 for its end",
                                status.log_start, status.high_watermark
                            ),
                        );
                        return Err(self.explain(error, &partition));
                    }
                    TrimTo::Offset(Offset::new(offset))
                }
            };
            let (sender, receiver) = oneshot::channel();
            partition.replica.trim(to, Reply::from(sender));
            let log_start = receiver
                .await
                .map_err(|_| Error::shutting_down())
                .and_then(|answer| answer)
                .map_err(|error| self.explain(error, &partition))?;
            Ok(pb::TrimPartitionResponse { log_start: log_start.get() })
        })
    }
}

pub async fn list(
    node: &Node,
    caller: &Caller,
    request: pb::ListTopicsRequest,
) -> Result<pb::ListTopicsResponse, Error> {
    let topics = node.table.with(|table: &MetadataTable| {
        let may_see = |topic: &&Arc<Topic>| caller.may(Operation::Describe, Resource::Topic(&topic.name));
        let wanted = table.topics().filter(|topic| request.include_internal || !topic.internal).filter(may_see);
        wanted
            .map(|topic| pb::TopicSummary {
                name: topic.name.clone(),
                topic_id: topic.id.to_bytes().to_vec().into(),
                partitions: topic.partitions.len() as i32,
                replication_factor: super::describe::replication_factor(topic),
                internal: topic.internal,
                mirror: topic.live_mirror().map(|mirror| mirror.name.clone()).unwrap_or_default(),
                frozen: topic.is_frozen,
                key_index: has_key_index(&topic.overrides),
            })
            .collect()
    });
    Ok(pb::ListTopicsResponse { topics })
}

pub fn entries(entries: Vec<pb::ConfigEntry>) -> Vec<(String, String)> {
    entries.into_iter().map(|entry| (entry.key, entry.value)).collect()
}
