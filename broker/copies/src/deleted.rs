//! Erasures and the deleted topics that can come back. Their replicas are closed, so no erasure reaches them. They are
//! marked instead, and a status lists them until they are purged.

use std::sync::Arc;
use std::time::Duration;

use flowstone_broker_node::access::{Caller, Operation, Resource};
use flowstone_broker_node::cluster::broker_calls::{Running, Runs};
use flowstone_broker_node::cluster::feature_calls::call_controller;
use flowstone_coordination::metadata::commands::{DeletedCommand, MetadataCommand};
use flowstone_coordination::metadata::deleted::DeletedTopic;
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_protocol::pb::{CopyKind, CopyPlace, CopyState};
use flowstone_protocol::{Error, TopicId, pb};

use crate::broker_calls::{MissErasure, Topics};
use crate::kinship::{shares_records, shown};
use crate::{Answer, Copies, id_bytes};

/// Time for which a mark is not renewed. One erasure makes a call for each partition.
const MARK_LASTS: Duration = Duration::from_secs(60);
/// Number of topics in one command to the controller.
const TOPICS_PER_COMMAND: usize = 500;

pub fn mark<'a>(
    copies: &'a Copies,
    caller: &'a Caller,
    request: pb::MarkDeletedTopicsRequest,
) -> Answer<'a, pb::MarkDeletedTopicsResponse> {
    Box::pin(async move {
        let name = request.topic.as_str();
        caller.check(Operation::Delete, Resource::Topic(name))?;

        // An erasure works without a controller, so this waits only briefly for one.
        copies.node.control.caught_up_soon().await;
        let table = copies.local_table();

        let mut deleted = kin(&table, name);
        if request.has_dead_letters {
            deleted.extend(dead_letter_kin(&table, name));
            deleted.sort_by_key(|deleted| deleted.topic.id);
            deleted.dedup_by_key(|deleted| deleted.topic.id);
        }

        if !request.validate_only && !deleted.is_empty() {
            caller.check_change(Operation::Delete, Resource::Topic(name), &request)?;
            copies.miss_erasure(&deleted).await?;
        }

        let renamed = table.with_past().iter().filter(|topic| topic.name != name && topic.had_name(name));
        Ok(pb::MarkDeletedTopicsResponse {
            places: deleted.iter().map(|deleted| place(&table, deleted, caller)).collect(),
            renamed_topics: renamed.map(|topic| shown(&topic.name, caller)).collect(),
        })
    })
}

/// Returns the deleted topics that have had the name `name`, or share records with the living topic of that name.
pub(crate) fn kin(table: &MetadataTable, name: &str) -> Vec<Arc<DeletedTopic>> {
    let living = table.topic_named(name);
    let kin = table.deleted_topics().all().filter(|deleted| {
        deleted.topic.had_name(name) || living.is_some_and(|living| shares_records(living, &deleted.topic))
    });
    kin.cloned().collect()
}

/// Returns the deleted topics that the living and deleted queues of the topic `name` have used for their dead letters.
fn dead_letter_kin(table: &MetadataTable, name: &str) -> Vec<Arc<DeletedTopic>> {
    let deleted_queues = table.queue_table().deleted().map(|deleted| &deleted.queue);
    let living = table.topic_named(name);
    let queues = table.queues().map(|queue| &**queue).chain(deleted_queues);
    let queues = queues.filter(|queue| living.map_or(queue.reads(name), |topic| queue.has_read(name, topic.id)));
    let names = queues.filter_map(|queue| queue.settings.dead_letter_topic.as_deref());
    names.flat_map(|letters| kin(table, letters)).collect()
}

/// Describes `deleted` for the status of an erasure.
pub(crate) fn place(table: &MetadataTable, deleted: &DeletedTopic, caller: &Caller) -> CopyPlace {
    let topic = &deleted.topic;
    let mut detail = "a deleted topic that this user may not describe may have the records".to_owned();
    let is_reachable = flowstone_broker_node::admin::deleted::may_reach(table, caller, &topic.name, &deleted.deletion);
    if is_reachable && caller.may(Operation::Describe, Resource::Topic(&topic.name)) {
        detail = format!(
            "the deleted topic `{0}` may have the records; `flowstone topic purge {0} --id {1} --yes` removes it now",
            topic.name, topic.id
        );
        for mirror in table.known_mirrors().of(topic.id) {
            detail.push_str(&format!("; so may its mirror `{}` in cluster {}", mirror.mirror_topic, mirror.cluster_id));
        }
    }
    CopyPlace {
        kind: CopyKind::DeletedTopic.into(),
        name: topic.id.to_string(),
        records: CopyState::Pending.into(),
        all: CopyState::Pending.into(),
        until_ms: Some(deleted.deletion.until.get()),
        detail,
    }
}

impl Copies {
    /// Marks the deleted topics that an erasure in the topic `name` does not reach. Call it before the erasure begins:
    /// a crash between the two must not leave an erased key in a topic that anybody can bring back.
    pub(crate) async fn mark_kin_of(&self, name: &str) -> Result<(), Error> {
        let deleted = self.node.table.with(|table| kin(table, name));
        self.miss_erasure(&deleted).await
    }

    async fn miss_erasure(&self, deleted: &[Arc<DeletedTopic>]) -> Result<(), Error> {
        let recently = self.node.clock.stamp().before(MARK_LASTS);
        let unmarked = deleted.iter().filter(|deleted| deleted.missed_erasure_at.is_none_or(|at| at < recently));
        let ids: Vec<TopicId> = unmarked.map(|deleted| deleted.topic.id).collect();

        for ids in ids.chunks(TOPICS_PER_COMMAND) {
            let topic_ids = ids.iter().copied().map(id_bytes).collect();
            call_controller(&self.node, &MissErasure(Topics { topic_ids })).await?;
        }
        Ok(())
    }
}

impl Runs<MissErasure> for Copies {
    fn run<'a>(&'a self, _caller: &'a Caller, call: MissErasure) -> Running<'a, MissErasure> {
        let ids = call.0.topic_ids.iter().filter_map(|id| TopicId::from_slice(id)).collect();
        let command = MetadataCommand::Deleted(DeletedCommand::MissErasure(ids));
        Box::pin(async move { self.node.control.command(command).await.map(drop) })
    }
}
