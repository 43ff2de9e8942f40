//! Lists the deleted topics that can still come back, with what is left of them, and removes them for good.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_coordination::metadata::commands::{
    DeletedCommand, MetadataCommand, MetadataReply, unknown_deleted_topic,
};
use flowstone_coordination::metadata::table::{DeletedTopic, MetadataTable, Topic};
use flowstone_coordination::metadata::wholeness::{FoundReplicas, Wholeness};
use flowstone_protocol::peer::{KeptReplica, KeptReplicasRequest, KeptReplicasResponse};
use flowstone_protocol::{BrokerId, Error, ReplicaId, TopicId, pb};
use futures::future::{BoxFuture, join_all};

use super::describe::well_named;
use super::odd_answer;
use super::topics::sent_id;
use crate::access::{Caller, Operation, Resource};
use crate::cluster::broker_calls::{self as calls, Running, Runs, send};
use crate::node::Node;

/// Time for which a broker may look at its folders. After it, its replicas count as unknown.
const LOOK_MAX: Duration = Duration::from_secs(3);
/// Maximum number of partitions that a message names.
const NAMED_MAX: usize = 10;

/// What the brokers have of some deleted topics.
#[derive(Debug, Default)]
pub(super) struct Survey {
    found: FoundReplicas,
    bytes: BTreeMap<ReplicaId, u64>,
}

#[inline(never)]
pub fn list<'a>(
    node: &'a Node,
    caller: &'a Caller,
    request: pb::ListDeletedTopicsRequest,
) -> BoxFuture<'a, Result<pb::ListDeletedTopicsResponse, Error>> {
    Box::pin(async move {
        node.control.caught_up_soon().await;
        let table = node.table.with(MetadataTable::clone);
        let is_wanted = |deleted: &&Arc<DeletedTopic>| {
            let name = &deleted.topic.name;
            (request.name.is_empty() || request.name == *name) && caller.may(Operation::Describe, Resource::Topic(name))
        };
        let mut wanted: Vec<_> = table.deleted_topics().all().filter(is_wanted).cloned().collect();
        wanted
            .sort_by(|one, other| one.topic.name.cmp(&other.topic.name).then(other.deletion.at.cmp(&one.deletion.at)));
        let survey = Survey::of(node, wanted.iter().map(|deleted| &*deleted.topic).collect()).await;
        let has_no_window = table.default_undelete_window().is_none() && table.config().undelete_window().is_none();
        Ok(pb::ListDeletedTopicsResponse {
            topics: wanted.iter().map(|deleted| survey.describe(&table, deleted)).collect(),
            window_ms: table.undelete_window().as_millis() as i64,
            is_window_from_upgrade: table.allows_undelete() && has_no_window,
        })
    })
}

#[inline(never)]
pub fn purge<'a>(
    node: &'a Node,
    caller: &'a Caller,
    request: pb::PurgeTopicRequest,
) -> BoxFuture<'a, Result<pb::PurgeTopicResponse, Error>> {
    Box::pin(async move {
        well_named(&request.name)?;
        caller.check_change(Operation::Delete, Resource::Topic(&request.name), &request)?;
        node.control.caught_up().await?;
        // The controller of a cluster that keeps nothing may run a release without this call.
        find(node, &request.name, &request.topic_id)?;
        let response = node.control.run(node, caller, calls::PurgeTopic(request)).await?;
        node.control.caught_up_soon().await;
        Ok(response)
    })
}

impl Runs<calls::PurgeTopic> for Node {
    fn run<'a>(&'a self, _caller: &'a Caller, call: calls::PurgeTopic) -> Running<'a, calls::PurgeTopic> {
        Box::pin(async move {
            let pb::PurgeTopicRequest { name, topic_id } = call.0;
            let ids = find(self, &name, &topic_id)?.iter().map(|deleted| deleted.topic.id).collect();
            let purged = purge_ids(self, ids).await?;
            if purged.is_empty() {
                return Err(unknown_deleted_topic(&name));
            }
            Ok(pb::PurgeTopicResponse { topic_ids: purged.iter().map(|deleted| show_id(deleted.topic.id)).collect() })
        })
    }
}

/// Removes deleted topics for good, and returns those that were still kept. This broker must be the controller.
pub(super) async fn purge_ids(node: &Node, ids: Vec<TopicId>) -> Result<Vec<Arc<DeletedTopic>>, Error> {
    match node.control.command(MetadataCommand::Deleted(DeletedCommand::Purge(ids))).await? {
        MetadataReply::Purged(purged) => Ok(purged),
        _ => Err(odd_answer()),
    }
}

/// Returns the deleted topics that had `name`, the newest first; only the one with `id`, unless that is empty. The
/// result is never empty.
pub(super) fn find(node: &Node, name: &str, id: &[u8]) -> Result<Vec<Arc<DeletedTopic>>, Error> {
    let id = if id.is_empty() { None } else { Some(sent_id(id)?) };
    let is_meant = |deleted: &&Arc<DeletedTopic>| id.is_none_or(|id| id == deleted.topic.id);
    let found: Vec<_> = node.table.with(|table| table.deleted_topics().named(name).filter(is_meant).cloned().collect());
    if !found.is_empty() {
        return Ok(found);
    }
    let mut error = unknown_deleted_topic(name);
    if let Some(id) = id {
        error.message = format!(
            "no deleted topic `{name}` with the id {id} is kept; `flowstone topic list --deleted` shows the ids"
        );
    }
    Err(error)
}

pub(super) fn show_id(id: TopicId) -> Bytes {
    Bytes::copy_from_slice(&id.to_bytes())
}

/// Returns a list of partitions or brokers for a message.
pub(super) fn listed(items: impl ExactSizeIterator<Item = impl ToString>) -> String {
    let more = items.len().saturating_sub(NAMED_MAX);
    let named = items.take(NAMED_MAX).map(|item| item.to_string()).collect::<Vec<_>>().join(", ");
    if more == 0 { named } else { format!("{named} and {more} more") }
}

impl Survey {
    /// Asks the running brokers for their files of `topics`.
    pub(super) async fn of(node: &Node, topics: Vec<&Topic>) -> Self {
        let mut brokers: BTreeSet<BrokerId> = topics.iter().flat_map(|topic| brokers_of(topic)).collect();
        node.table.with(|table| brokers.retain(|id| table.broker(*id).is_some_and(|broker| !broker.fenced)));
        let topic_ids = topics.iter().map(|topic| show_id(topic.id)).collect();
        let call = &calls::KeptReplicas(KeptReplicasRequest { topic_ids });
        let ask = |broker: BrokerId| async move {
            if broker != node.id {
                return send(&node.control.peers, broker, call, LOOK_MAX).await.ok();
            }
            let caller = Caller::broker(broker);
            tokio::time::timeout(node.control.prolonged(LOOK_MAX), node.run(&caller, call.clone())).await.ok()?.ok()
        };
        let answers = join_all(brokers.iter().copied().map(ask)).await;
        let mut survey = Self::default();
        for (broker, answer) in brokers.into_iter().zip(answers) {
            let Some(KeptReplicasResponse { replicas }) = answer else { continue };
            survey.found.insert(broker, replicas.iter().map(|kept| ReplicaId::new(kept.replica_id)).collect());
            survey.bytes.extend(replicas.iter().map(|kept| (ReplicaId::new(kept.replica_id), kept.bytes)));
        }
        survey
    }

    pub(super) fn wholeness(&self, table: &MetadataTable, topic: &Topic) -> Wholeness {
        Wholeness::of(table, topic, &self.found)
    }

    /// Returns the disk space that the files of `topic` take on the brokers that have answered.
    pub(super) fn bytes_of(&self, topic: &Topic) -> u64 {
        let places = topic.entries().flat_map(|(_, entry)| entry.places());
        places.filter_map(|place| self.bytes.get(&place.replica)).sum()
    }

    /// Returns the disk space that the files of `topic` take; `None` if one of its brokers has not answered. A broker
    /// that was removed from the cluster does not count.
    pub(super) fn known_bytes_of(&self, table: &MetadataTable, topic: &Topic) -> Option<u64> {
        let is_silent = |broker: &BrokerId| !self.found.contains_key(broker) && table.broker(*broker).is_some();
        (!brokers_of(topic).iter().any(is_silent)).then(|| self.bytes_of(topic))
    }

    fn describe(&self, table: &MetadataTable, deleted: &DeletedTopic) -> pb::DeletedTopic {
        let DeletedTopic { topic, deletion, missed_erasure_at, .. } = deleted;
        let Wholeness { incomplete, awaited } = self.wholeness(table, topic);
        let (state, detail) = if !incomplete.is_empty() {
            let detail = format!("most replicas of partition(s) {} are gone", listed(incomplete.iter()));
            (pb::DeletedTopicState::Incomplete, detail)
        } else if !awaited.is_empty() {
            (pb::DeletedTopicState::Unknown, format!("broker(s) {} have not shown its files", listed(awaited.iter())))
        } else {
            (pb::DeletedTopicState::Whole, String::new())
        };
        pb::DeletedTopic {
            name: topic.name.clone(),
            topic_id: show_id(topic.id),
            partitions: topic.partitions.len() as i32,
            deleted_at_ms: deletion.at.get(),
            kept_until_ms: deletion.until.get(),
            deleted_by: deletion.by.clone(),
            state: state.into(),
            detail,
            incomplete_partitions: incomplete.iter().map(|partition| partition.get()).collect(),
            bytes: self.bytes_of(topic),
            broker_ids: brokers_of(topic).into_iter().map(BrokerId::get).collect(),
            missed_erasure_at_ms: missed_erasure_at.map_or(0, |at| at.get()),
        }
    }
}

fn brokers_of(topic: &Topic) -> BTreeSet<BrokerId> {
    topic.entries().flat_map(|(_, entry)| entry.places()).map(|place| place.broker).collect()
}

impl Runs<calls::KeptReplicas> for Node {
    fn run<'a>(&'a self, _caller: &'a Caller, call: calls::KeptReplicas) -> Running<'a, calls::KeptReplicas> {
        Box::pin(async move {
            let ids = call.0.topic_ids.iter().map(|id| sent_id(id)).collect::<Result<Vec<_>, _>>()?;
            if self.table.with(|table| ids.iter().any(|id| table.topic_or_deleted(*id).is_none())) {
                // A broker that is behind would report the replicas of these topics as gone.
                self.control.caught_up().await?;
            }
            let topics =
                self.table.with(|table| ids.iter().filter_map(|id| table.topic_or_deleted(*id).cloned()).collect());
            let folders = self.kept_files.find(topics).await?.into_iter();
            let replicas = folders
                .filter_map(|folder| Some(KeptReplica { replica_id: folder.replica?.get(), bytes: folder.bytes }));
            Ok(KeptReplicasResponse { replicas: replicas.collect() })
        })
    }
}
