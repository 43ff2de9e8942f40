//! Lists the deleted topics that can still come back, with what is left of them, and removes them for good.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_coordination::metadata::commands::{
    DeletedCommand, MetadataCommand, MetadataReply, unknown_deleted_topic,
};
use flowstone_coordination::metadata::deletion::Deletion;
use flowstone_coordination::metadata::table::{DeletedTopic, MetadataTable, Topic};
use flowstone_coordination::metadata::wholeness::{FoundReplicas, Wholeness};
use flowstone_protocol::peer::{KeptReplica, KeptReplicasResponse};
use flowstone_protocol::{BrokerId, Error, ReplicaId, TopicId, pb};
use futures::future::BoxFuture;

use super::describe::well_named;
use super::keeping::{ask, brokers_of, check_undoable, shortage};
use super::odd_answer;
use super::topics::sent_id;
use crate::access::{Caller, Operation, Resource};
use crate::cluster::broker_calls::{self as calls, Running, Runs};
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
        // Commands ask about each of many names, so this copies no table.
        let mut wanted: Vec<_> = node.table.with(|table| {
            let is_wanted = |deleted: &&Arc<DeletedTopic>| {
                let name = &deleted.topic.name;
                (request.name.is_empty() || request.name == *name)
                    && caller.may(Operation::Describe, Resource::Topic(name))
                    && may_reach(table, caller, name, &deleted.deletion)
            };
            table.deleted_topics().all().filter(is_wanted).cloned().collect()
        });
        wanted
            .sort_by(|one, other| one.topic.name.cmp(&other.topic.name).then(other.deletion.at.cmp(&one.deletion.at)));
        let survey = Survey::of(node, wanted.iter().map(|deleted| &*deleted.topic).collect()).await;
        let refusal = match caller.may(Operation::Describe, Resource::Topic(&request.name)) {
            true => check_undoable(node, &request.name).await.err(),
            false => None,
        };
        Ok(node.table.with(|table| pb::ListDeletedTopicsResponse {
            why_final: refusal.map(|refusal| refusal.message).unwrap_or_default(),
            topics: wanted.iter().map(|deleted| survey.describe(table, deleted)).collect(),
            window_ms: table.undelete_window().as_millis() as i64,
            is_window_from_upgrade: table.default_undelete_window().is_none()
                && table.config().undelete_window().is_none(),
        }))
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
        find(node, caller, &request.name, &request.topic_id)?;
        let response = node.control.run(node, caller, calls::PurgeTopic(request)).await?;
        node.control.caught_up_soon().await;
        Ok(response)
    })
}

impl Runs<calls::PurgeTopic> for Node {
    fn run<'a>(&'a self, caller: &'a Caller, call: calls::PurgeTopic) -> Running<'a, calls::PurgeTopic> {
        Box::pin(async move {
            let pb::PurgeTopicRequest { name, topic_id } = call.0;
            let ids = find(self, caller, &name, &topic_id)?.iter().map(|deleted| deleted.topic.id).collect();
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

/// Returns whether the caller's permissions for `name` also hold for the topic or queue of this `deletion`. They come with
/// the name, so a new owner would otherwise get what the former one has deleted.
pub fn may_reach(table: &MetadataTable, caller: &Caller, name: &str, deletion: &Deletion) -> bool {
    // The new owner can create a user with the name that one of the former owner's has had.
    let is_deleter = || deletion.by == caller.principal() && table.access().space_of_user(&deletion.by).is_none();
    !table.has_changed_hands(name, deletion) || is_deleter() || caller.may(Operation::Alter, Resource::Cluster)
}

/// Returns the deleted topics that had `name` and that the caller may reach, the newest first; only the one with `id`,
/// unless that is empty. The result is never empty.
pub(super) fn find(node: &Node, caller: &Caller, name: &str, id: &[u8]) -> Result<Vec<Arc<DeletedTopic>>, Error> {
    let id = if id.is_empty() { None } else { Some(sent_id(id)?) };
    let found: Vec<_> = node.table.with(|table| {
        let is_meant = |deleted: &&Arc<DeletedTopic>| {
            id.is_none_or(|id| id == deleted.topic.id) && may_reach(table, caller, name, &deleted.deletion)
        };
        table.deleted_topics().named(name).filter(is_meant).cloned().collect()
    });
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
        let brokers = topics.iter().flat_map(|topic| brokers_of(topic)).collect();
        let topic_ids = topics.iter().map(|topic| show_id(topic.id)).collect();
        let mut survey = Self::default();
        for (broker, KeptReplicasResponse { replicas, .. }) in ask(node, brokers, topic_ids, LOOK_MAX).await {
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
            Ok(KeptReplicasResponse { replicas: replicas.collect(), is_disk_short: shortage(self) > 0 })
        })
    }
}
