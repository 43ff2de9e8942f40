//! The call `Rehearse`: makes a list of changes on a copy of the metadata, and returns the refusals.
//!
//! The copy runs the controller's own state machine. So no limit or rule is written down here a second time.

use std::collections::BTreeSet;

use flowstone_coordination::access::AccessCommand;
use flowstone_coordination::config::queue::OF_CREATION;
use flowstone_coordination::coordinator::StateMachine;
use flowstone_coordination::metadata::commands::{
    AlterTopic, CreateTopic, DeletedCommand, MetadataCommand, MovePartition, SpaceCommand, planned_queue,
};
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_protocol::internal::{ConfigValue, QueueAction, QueueHeldTopics, QueueRequest, QueueTopic};
use flowstone_protocol::pb::rehearsed_change::Change;
use flowstone_protocol::{BrokerId, Error, ErrorCode, pb};
use futures::future::BoxFuture;
use futures::{StreamExt, stream};
use tokio::sync::Semaphore;

use super::keeping::check_undoable;
use super::topics::{entries, fresh_id, refuse_internal_look};
use crate::access::{Caller, Operation, Resource};
use crate::clock::now;
use crate::names::repeated;
use crate::node::Node;

/// Number of refusals after which a rehearsal ends.
const REFUSED_MAX: usize = 20;
/// Number of deletions about which the brokers are asked at once.
const DELETIONS_AT_ONCE: usize = 16;
/// Rehearsals take turns, because each can hold a copy of all metadata and a thread for seconds.
static TURNS: Semaphore = Semaphore::const_new(2);

#[inline(never)]
pub fn rehearse<'a>(
    node: &'a Node,
    caller: &'a Caller,
    request: pb::RehearseRequest,
) -> BoxFuture<'a, Result<pb::RehearseResponse, Error>> {
    Box::pin(async move {
        let turn = TURNS.acquire().await.expect("the semaphore is never closed");
        node.control.caught_up().await?;
        let mut rehearsal = Rehearsal { table: node.table.with(MetadataTable::clone), caller: caller.clone() };
        let deleted = Vec::from_iter(request.changes.iter().zip(0..).filter_map(|(it, index)| match &it.change {
            Some(Change::DeleteTopic(name)) => Some((index, name.clone())),
            _ => None,
        }));
        let refused = tokio::task::spawn_blocking(move || {
            let _turn = turn;
            let refusals = request.changes.into_iter().zip(0..).filter_map(|(change, index)| {
                let error = rehearsal.make(change.change).err()?;
                Some(pb::RefusedChange { index, error: Some(error.to_detail()) })
            });
            refusals.take(REFUSED_MAX).collect::<Vec<_>>()
        });
        let refused =
            refused.await.map_err(|why| Error::new(ErrorCode::Internal, format!("a rehearsal ended: {why}")))?;
        let refused = if refused.is_empty() { final_deletions(node, deleted).await } else { refused };
        Ok(pb::RehearseResponse { refused })
    })
}

/// Returns the refusals of the deletions that could not be undone. That also depends on disks, which the metadata lacks.
async fn final_deletions(node: &Node, topics: Vec<(u32, String)>) -> Vec<pb::RefusedChange> {
    let checks = stream::iter(topics).map(|(index, name)| async move {
        let error = check_undoable(node, &name).await.err()?;
        Some(pb::RefusedChange { index, error: Some(error.to_detail()) })
    });
    let checked: Vec<_> = checks.buffered(DELETIONS_AT_ONCE).collect().await;
    checked.into_iter().flatten().take(REFUSED_MAX).collect()
}

struct Rehearsal {
    /// The metadata after the changes so far.
    table: MetadataTable,
    caller: Caller,
}

impl Rehearsal {
    /// Checks the caller's permission for `change`, and makes it in the copy.
    fn make(&mut self, change: Option<Change>) -> Result<(), Error> {
        let unknown = || Error::new(ErrorCode::Unsupported, "the broker does not know this kind of change; upgrade it");
        let Some(command) = self.command(change.ok_or_else(unknown)?)? else { return Ok(()) };
        let (records, reply) = self.table.decide(command, now());
        reply?;
        for record in records {
            let at = self.table.applied().next();
            self.table.apply(record, at)?;
        }
        Ok(())
    }

    /// Checks the caller's permission for `change`, and returns the command that its call would give the controller.
    fn command(&self, change: Change) -> Result<Option<MetadataCommand>, Error> {
        let caller = &self.caller;
        let of_space = |command| {
            caller.check(Operation::Alter, Resource::Cluster).map(|()| MetadataCommand::Space(Box::new(command)))
        };
        Ok(Some(match change {
            Change::CreateTopic(pb::CreateTopicRequest { name, partitions, replication_factor, configs, .. }) => {
                caller.check(Operation::Create, Resource::Topic(repeated(&name)))?;
                refuse_internal_look(repeated(&name))?;
                MetadataCommand::CreateTopic(CreateTopic {
                    name,
                    partitions,
                    replication_factor,
                    configs: entries(configs),
                    topic_id: fresh_id(),
                    seed: 0,
                    validate_only: false,
                })
            }
            Change::AlterTopic(pb::AlterTopicRequest { name, set, unset, partitions, .. }) => {
                let topic = Resource::Topic(repeated(&name));
                if partitions != 0 {
                    caller.check(Operation::Alter, topic)?;
                }
                if partitions == 0 || !set.is_empty() || !unset.is_empty() {
                    caller.check(Operation::AlterConfigs, topic)?;
                }
                let set = entries(set);
                MetadataCommand::AlterTopic(AlterTopic { name, set, unset, partitions, seed: 0, validate_only: false })
            }
            Change::DeleteTopic(name) => {
                caller.check(Operation::Delete, Resource::Topic(repeated(&name)))?;
                MetadataCommand::Deleted(DeletedCommand::DeleteNamed { name, by: caller.principal().to_owned() })
            }
            Change::MovePartition(pb::MovePartitionRequest { topic, partition, brokers, keep_pin, .. }) => {
                caller.check(Operation::Alter, Resource::Cluster)?;
                let brokers = brokers.into_iter().map(BrokerId::new).collect();
                let kind = if keep_pin { MetadataCommand::ShiftPartition } else { MetadataCommand::MovePartition };
                kind(MovePartition { topic, partition, brokers, seed: 0, validate_only: false })
            }
            Change::CreateQueue(pb::CreateQueueRequest { name, topics, mut configs, .. }) => {
                for (key, value) in OF_CREATION {
                    if configs.iter().all(|given| given.key != key) {
                        configs.push(pb::ConfigEntry { key: key.to_owned(), value: value.to_owned() });
                    }
                }
                let change = pb::AlterQueueRequest { name, set: configs, add_topics: topics, ..Default::default() };
                self.queue_command(QueueAction::Create, change)?
            }
            Change::AlterQueue(change) => self.queue_command(QueueAction::Alter, change)?,
            Change::DeleteQueue(name) => {
                return caller.check(Operation::Delete, Resource::Group(repeated(&name))).map(|()| None);
            }
            Change::CreateSpace(space) => of_space(SpaceCommand::Create(space))?,
            Change::AlterSpace(request) => of_space(SpaceCommand::Alter(request))?,
            Change::DeleteSpace(name) => of_space(SpaceCommand::Delete(name))?,
            Change::AlterPrincipals(pb::AlterPrincipalsRequest { changes }) => {
                caller.check(Operation::Alter, Resource::Cluster)?;
                let (authority, random) = (caller.authority(), flowstone_security::random());
                MetadataCommand::Access(AccessCommand::Principals { changes, authority, random })
            }
            Change::AlterAcls(request)
                if caller.acts_as_owner(Operation::Alter) && !caller.may(Operation::Alter, Resource::Cluster) =>
            {
                MetadataCommand::Access(AccessCommand::OwnAcls { request, login: caller.principals().to_vec() })
            }
            Change::AlterAcls(request) => {
                caller.check(Operation::Alter, Resource::Cluster)?;
                MetadataCommand::Access(AccessCommand::Acls(request))
            }
            Change::AlterQuotas(request) => {
                caller.check(Operation::AlterConfigs, Resource::Cluster)?;
                let request = pb::AlterQuotasRequest { validate_only: false, ..request };
                MetadataCommand::Access(AccessCommand::Quotas(request))
            }
        }))
    }

    fn queue_command(&self, action: QueueAction, change: pb::AlterQueueRequest) -> Result<MetadataCommand, Error> {
        let pb::AlterQueueRequest { name, set, unset, add_topics, remove_topics, .. } = change;
        self.caller.check(Operation::AlterConfigs, Resource::Group(repeated(&name)))?;
        for topic in add_topics.iter().chain(&remove_topics) {
            self.caller.check(Operation::Read, Resource::Topic(repeated(topic)))?;
        }
        let topics = BTreeSet::from_iter(add_topics).into_iter().map(|name| match self.table.topic_named(&name) {
            Some(topic) => Ok(QueueTopic { name, topic_id: topic.id.to_bytes().to_vec().into(), ..Default::default() }),
            None => Err(Error::new(ErrorCode::UnknownTopic, format!("there is no topic `{}`", repeated(&name)))),
        });
        let mut request = QueueRequest {
            action: action.into(),
            name,
            id: rand::random::<u64>().max(1),
            set: set.into_iter().map(|pb::ConfigEntry { key, value }| ConfigValue { key, value }).collect(),
            unset,
            topics: topics.collect::<Result<_, _>>()?,
            remove_topics,
            ..QueueRequest::default()
        };
        let planned = planned_queue(&self.table, &request, now())?;
        if let Some(topic) = planned.settings.dead_letter_topic.as_deref() {
            self.caller.check(Operation::Write, Resource::Topic(topic))?;
        }
        request.held = Some(QueueHeldTopics { names: planned.held_topics().cloned().collect() });
        Ok(MetadataCommand::Queue(Box::new(request)))
    }
}
