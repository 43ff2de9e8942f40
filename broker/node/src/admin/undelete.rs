//! The call `UndeleteTopic`: brings a deleted topic back, and recovers the partitions that have lost their majority.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use flowstone_coordination::access::Mode;
use flowstone_coordination::metadata::commands::{
    DeletedCommand, MetadataCommand, check_may_return, unknown_deleted_topic,
};
use flowstone_coordination::metadata::table::{DeletedTopic, Topic};
use flowstone_protocol::{Error, ErrorCode, PartitionId, TopicId, TopicPartition, pb};
use futures::future::{BoxFuture, join_all};
use tokio::time::{Instant, sleep, timeout_at};

use super::deleted::{Survey, find, listed, show_id};
use super::describe::well_named;
use super::ownership::check_may_leave_space;
use super::partitions::EMPTY_LOG;
use super::recovery::BEST_SURVIVOR;
use super::topics::{refuse_internal_look, sent_id};
use crate::access::{Caller, Operation, Resource};
use crate::cluster::broker_calls::{self as calls, Running, Runs};
use crate::groups::calls::namesakes::remove_readers;
use crate::node::Node;

/// Time for which the answer waits until all partitions serve. It is shorter than a client's wait for an answer.
const SERVED_MAX: Duration = Duration::from_secs(6);
/// Pause between two looks at the partitions, and between two attempts to recover one.
const PAUSE: Duration = Duration::from_millis(50);
const RECOVERY_PAUSE: Duration = Duration::from_millis(250);

#[inline(never)]
pub fn undelete<'a>(
    node: &'a Node,
    caller: &'a Caller,
    mut request: pb::UndeleteTopicRequest,
) -> BoxFuture<'a, Result<pb::UndeleteTopicResponse, Error>> {
    Box::pin(async move {
        let is_name_given = !request.new_name.is_empty();
        if !is_name_given {
            request.new_name.clone_from(&request.name);
        }
        check_request(caller, &request)?;
        node.control.caught_up().await?;
        check_may_leave_space(node, caller, Resource::Topic(&request.name), &request.new_name)?;
        let mut incomplete = Vec::new();
        let mut at_deletion = None;
        if let Some(topic) = returned(node, &request) {
            // The call is repeated, and the first one may have ended before its recoveries.
            if request.accept_loss {
                incomplete = incomplete_partitions(node, &topic).await;
            }
        } else {
            let deleted = find(node, caller, &request.name, &request.topic_id)?.swap_remove(0);
            if !is_name_given {
                check_same_owner(node, &deleted)?;
            }
            if request.new_name != request.name {
                check_queues(node, caller, &deleted)?;
            }
            incomplete = check_topic(node, &deleted, &request).await?;
            end_positions(node, &deleted, &request.new_name).await?;
            request.topic_id = show_id(deleted.topic.id);
            at_deletion = Some(Arc::clone(&deleted.topic));
            node.control.run(node, caller, calls::UndeleteTopic(request.clone())).await?;
            node.control.caught_up().await?;
        }
        // It may have been deleted again at once.
        let topic = returned(node, &request).ok_or_else(|| unknown_deleted_topic(&request.name))?;

        let deadline = Instant::now() + SERVED_MAX;
        let recoveries = incomplete.iter().map(|partition| recover(node, &topic.name, *partition, deadline));
        let mut warnings = join_all(recoveries).await;
        if request.accept_loss && warnings.is_empty() && !topic.lost.is_empty() {
            warnings.push(format!("partition(s) {} have lost records", listed(topic.lost.keys())));
        }
        warnings.extend(wait_for_leaders(node, topic.id, at_deletion.as_deref(), deadline).await);
        let mut queues: Vec<_> =
            node.table.with(|table| table.queue_table().reading(&topic.name).map(|queue| queue.name.clone()).collect());
        queues.retain(|name| caller.may(Operation::Describe, Resource::Group(name)));
        let has_acls = node.table.with(|table| table.config().access_mode() != Mode::Open);
        if has_acls && request.new_name != request.name && !queues.is_empty() {
            warnings.push(format!(
                "the workers of queue(s) {} now need `read` on topic `{}`, and are refused without it",
                listed(queues.iter()),
                topic.name
            ));
        }
        Ok(pb::UndeleteTopicResponse {
            topic_id: show_id(topic.id),
            name: topic.name.clone(),
            partitions: topic.partitions.len() as i32,
            queues,
            warnings,
        })
    })
}

fn check_request(caller: &Caller, request: &pb::UndeleteTopicRequest) -> Result<(), Error> {
    well_named(&request.name)?;
    well_named(&request.new_name)?;
    // Without this, a user could read another team's topic by bringing it back under a name of its own.
    caller.check(Operation::Read, Resource::Topic(&request.name))?;
    if request.without_erasures {
        caller.check_admin()?;
    }
    caller.check_change(Operation::Create, Resource::Topic(&request.new_name), request)?;
    // Kafka's clients can create such a name, so a topic may get it back.
    if request.new_name == request.name { Ok(()) } else { refuse_internal_look(&request.new_name) }
}

/// Checks that the caller may add a topic to the queues that get the new name. Otherwise a reader of the old topic could
/// put jobs of its own into another team's queue.
fn check_queues(node: &Node, caller: &Caller, deleted: &DeletedTopic) -> Result<(), Error> {
    let names: Vec<_> = node.table.with(|table| deleted.queues(table).map(|queue| queue.name.clone()).collect());
    names.iter().try_for_each(|name| caller.check(Operation::AlterConfigs, Resource::Group(name)))
}

/// Refuses a return that would give the topic to a new owner of its name, since the request does not say so.
fn check_same_owner(node: &Node, deleted: &DeletedTopic) -> Result<(), Error> {
    let name = deleted.topic.name.as_str();
    let heir = node.table.with(|table| {
        let is_given_away =
            table.config().access_mode() == Mode::Enforce && table.has_changed_hands(name, &deleted.deletion);
        table.spaces().of(name).filter(|space| is_given_away && !space.owner.is_empty()).map(|it| it.owner.clone())
    });
    let Some(heir) = heir else { return Ok(()) };
    let text = format!(
        "the name `{name}` has passed to {heir} since the deletion, who would get the topic's records; choose another \
         name with `--as NAME`, or confirm with `--as {name}`"
    );
    Err(Error::new(ErrorCode::InvalidRequest, text).with_topic(name))
}

/// Keeps Kafka's consumers from carrying their positions in another topic with this `name` over into `deleted`.
async fn end_positions(node: &Node, deleted: &DeletedTopic, name: &str) -> Result<(), Error> {
    let is_renamed = name != deleted.topic.name;
    if !node.table.with(|table| table.allows_whole_returns()) || !(is_renamed || deleted.is_name_reused) {
        return Ok(());
    }
    let removed = remove_readers(node, name).await;
    // A new name may be that of a purged topic, but mostly was never used. It stays the way around a lost coordinator.
    let is_fresh = is_renamed && node.table.with(|table| table.deleted_topics().named(name).next().is_none());
    if is_fresh { Ok(()) } else { removed }
}

/// Returns the topic if it is back as `request` asks.
fn returned(node: &Node, request: &pb::UndeleteTopicRequest) -> Option<Arc<Topic>> {
    let id = TopicId::from_slice(&request.topic_id)?;
    node.table.with(|table| table.topic(id).filter(|topic| topic.name == request.new_name).cloned())
}

/// Checks that `deleted` may come back. Returns the partitions that then need a recovery.
async fn check_topic(
    node: &Node,
    deleted: &DeletedTopic,
    request: &pb::UndeleteTopicRequest,
) -> Result<Vec<PartitionId>, Error> {
    node.table.with(|table| check_may_return(table, deleted, &request.new_name, request.without_erasures))?;
    let incomplete = incomplete_partitions(node, &deleted.topic).await;
    if incomplete.is_empty() || request.accept_loss {
        return Ok(incomplete);
    }
    let text = format!(
        "the deleted topic `{}` is incomplete: most replicas of partition(s) {} are gone, so acknowledged records may \
         be lost; `--accept-loss` brings back what is left",
        request.name,
        listed(incomplete.iter())
    );
    Err(Error::new(ErrorCode::InvalidRequest, text).with_topic(request.name.as_str()))
}

async fn incomplete_partitions(node: &Node, topic: &Topic) -> Vec<PartitionId> {
    let survey = Survey::of(node, vec![topic]).await;
    node.table.with(|table| survey.wholeness(table, topic)).incomplete
}

impl Runs<calls::UndeleteTopic> for Node {
    fn run<'a>(&'a self, _caller: &'a Caller, call: calls::UndeleteTopic) -> Running<'a, calls::UndeleteTopic> {
        Box::pin(async move {
            let pb::UndeleteTopicRequest { topic_id, new_name: name, without_erasures, .. } = call.0;
            let undelete = DeletedCommand::Undelete { topic: sent_id(&topic_id)?, name, without_erasures };
            self.control.command(MetadataCommand::Deleted(undelete)).await.map(drop)
        })
    }
}

/// Recovers a partition from its best replica or its backup, or as an empty log if neither is left. Returns what the
/// caller must know. The first attempts fail until the brokers have opened their replicas and reported the lost ones.
async fn recover(node: &Node, topic: &str, partition: PartitionId, deadline: Instant) -> String {
    let attempt = |from_broker_id| async move {
        let request = pb::RecoverPartitionRequest {
            topic: topic.to_owned(),
            partition: partition.get(),
            from_broker_id,
            ..pb::RecoverPartitionRequest::default()
        };
        node.control.run(node, &Caller::broker(node.id), calls::RecoverPartition(request)).await
    };
    loop {
        let refusal = match attempt(BEST_SURVIVOR).await {
            Ok(recovered) => return format!("partition {partition} may have lost records: {}", recovered.detail),
            Err(refusal) => refusal,
        };
        if !refusal.is_retriable()
            && has_no_replica(node, topic, partition)
            && let Ok(emptied) = attempt(EMPTY_LOG).await
        {
            return format!("partition {partition} has lost its records: {}", emptied.detail);
        }
        if Instant::now() + RECOVERY_PAUSE >= deadline {
            return format!(
                "partition {partition} is not recovered: {}; if it has no leader, run: flowstone partition recover \
                 {topic} {partition}",
                refusal.message
            );
        }
        sleep(RECOVERY_PAUSE).await;
    }
}

/// Returns whether no broker that is down could bring a replica of the partition back. A recovery as an empty log
/// refuses by itself while a running broker has one.
fn has_no_replica(node: &Node, topic: &str, partition: PartitionId) -> bool {
    node.table.with(|table| {
        let Some(entry) = table.topic_named(topic).and_then(|topic| topic.partition(partition)) else { return false };
        entry.places().all(|place| {
            table.broker(place.broker).is_none_or(|broker| broker.directory != place.directory || !broker.fenced)
        })
    })
}

/// Waits until each partition has elected a leader, and has the ends of its transactions. Returns a warning about those
/// that have not. The metadata still names the leaders of the topic `at_deletion`, which do not count.
async fn wait_for_leaders(node: &Node, id: TopicId, at_deletion: Option<&Topic>, deadline: Instant) -> Option<String> {
    let has_new_leader = |tp: TopicPartition| {
        let before = at_deletion.and_then(|topic| topic.partition(tp.partition)?.leader());
        let led = node.leader(tp);
        let is_dead = |broker| node.table.with(|table| table.broker(broker).is_none_or(|known| known.fenced));
        // A recovered partition may begin with lower epochs.
        led.alive(is_dead).is_some() && before.is_none_or(|before| led.epoch != before.epoch)
    };
    let unserved = || -> Vec<PartitionId> {
        let Some(topic) = node.table.with(|table| table.topic(id).cloned()) else { return Vec::new() };
        let owing: BTreeSet<_> = node.table.with(|table| table.owed_markers().next().map(|(tp, _)| tp).collect());
        let partitions = topic.entries().map(|(tp, _)| tp);
        partitions.filter(|tp| owing.contains(tp) || !has_new_leader(*tp)).map(|tp| tp.partition).collect()
    };
    let all_served = async {
        while !unserved().is_empty() {
            sleep(PAUSE).await;
        }
    };
    timeout_at(deadline, all_served).await.err()?;
    let unserved = unserved();
    (!unserved.is_empty())
        .then(|| format!("partition(s) {} do not serve yet; see `flowstone cluster health`", listed(unserved.iter())))
}
