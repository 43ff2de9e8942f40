//! Checks a change of a queue against this broker's metadata, and has the controller commit it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flowstone_broker_node::access::{Caller, Operation, Resource, stored_caller};
use flowstone_broker_node::clock::now;
use flowstone_broker_node::cluster::broker_calls::{Running, Runs};
use flowstone_broker_node::cluster::feature_calls::{call, call_controller};
use flowstone_broker_node::coordinator_routing::locate;
use flowstone_broker_node::groups::calls::{describe, well_named};
use flowstone_broker_node::names::repeated;
use flowstone_broker_node::node::Node;
use flowstone_coordination::internal_topics::InternalTopic;
use flowstone_coordination::metadata::commands::{
    MetadataCommand, being_restored, planned_queue, unknown_queue, unknown_topic,
};
use flowstone_coordination::metadata::queues::Queue;
use flowstone_protocol::internal::{QueueAction, QueueHeldTopics, QueueRequest, QueueTopic};
use flowstone_protocol::{Error, ErrorCode};
use futures::future::BoxFuture;

use super::calls::show_id;
use super::{gather, offsets};
use crate::Queues;
use crate::broker_calls::{ChangeQueue, CheckName};

/// Maximum time to wait for the coordinator that knows whether a consumer group has a name.
const COORDINATOR_MAX: Duration = Duration::from_secs(5);
const AGAIN: Duration = Duration::from_millis(50);

/// Returns a request that changes nothing yet, with a random id for a new queue.
///
/// # Errors
/// `INVALID_GROUP` if no queue can have this name.
pub(super) fn request(action: QueueAction, name: &str) -> Result<QueueRequest, Error> {
    well_named(name).map_err(|error| Error::new(error.code, error.message.replace("group's", "queue's")))?;
    let id = rand::random::<u64>().max(1);
    Ok(QueueRequest { action: action.into(), name: name.to_owned(), id, ..QueueRequest::default() })
}

/// Waits for the newest metadata, and checks that it allows changes of queues.
pub(super) async fn prepare(node: &Node) -> Result<(), Error> {
    node.control.caught_up().await?;
    node.table.with(|table| if table.archive().is_restoring() { Err(being_restored()) } else { Ok(()) })
}

pub(super) fn find(node: &Node, name: &str) -> Result<Arc<Queue>, Error> {
    node.table.with(|table| table.queue(name).cloned()).ok_or_else(|| unknown_queue(name))
}

/// Returns the topics with these names, each once and without starts.
pub(super) fn named_topics(node: &Node, names: &[String]) -> Result<Vec<QueueTopic>, Error> {
    let named = |name: &String| {
        let id = node.table.with(|table| table.topic_named(name).map(|topic| topic.id));
        let topic_id = show_id(id.ok_or_else(|| unknown_topic(repeated(name)))?);
        Ok(QueueTopic { name: name.clone(), topic_id, ..QueueTopic::default() })
    };
    BTreeSet::from_iter(names).into_iter().map(named).collect()
}

/// Notes in `request` whose rights the queue relies on from now on: for its dead letters, and to stop producers.
pub(super) fn sign(caller: &Caller, request: &mut QueueRequest) {
    request.letter_writer = stored_caller::show(caller);
    for topic in &mut request.topics {
        topic.may_stop_producers = caller.may(Operation::Alter, Resource::Topic(&topic.name));
    }
}

/// Returns the queue as `request` would leave it.
pub(super) fn plan(node: &Node, request: &QueueRequest) -> Result<Queue, Error> {
    node.table.with(|table| planned_queue(table, request, now()))
}

pub(super) fn check_reads<'a>(caller: &Caller, topics: impl IntoIterator<Item = &'a String>) -> Result<(), Error> {
    topics.into_iter().try_for_each(|topic| caller.check(Operation::Read, Resource::Topic(repeated(topic))))
}

/// Checks that the caller may alter `topics`, if `queue` has a bound of its own. A change of such a queue can stop producers.
pub(super) fn check_holding<'a>(
    caller: &Caller,
    queue: &Queue,
    topics: impl IntoIterator<Item = &'a String>,
) -> Result<(), Error> {
    let mut held = topics.into_iter().filter(|_| queue.settings.hold_bytes.is_some());
    held.try_for_each(|topic| caller.check(Operation::Alter, Resource::Topic(repeated(topic))))
}

/// Checks that the caller may alter the topics that the queue holds now, and those that it would hold as `planned`.
pub(super) fn check_holds(node: &Node, caller: &Caller, planned: &Queue) -> Result<(), Error> {
    let before = find(node, &planned.name).ok();
    before
        .as_deref()
        .into_iter()
        .chain([planned])
        .try_for_each(|queue| check_holding(caller, queue, queue.topics.keys()))
}

/// Returns the value of [`QueueRequest::held`] for the request whose [`plan`] this is.
pub(super) fn held(planned: &Queue) -> Option<QueueHeldTopics> {
    Some(QueueHeldTopics { names: planned.held_topics().cloned().collect() })
}

/// Checks that the caller could copy the queue's records into its dead-letter topic itself.
pub(super) fn check_topics(caller: &Caller, queue: &Queue) -> Result<(), Error> {
    check_reads(caller, queue.topics.keys())?;
    let target = queue.settings.dead_letter_topic.as_deref();
    target.map_or(Ok(()), |topic| caller.check(Operation::Write, Resource::Topic(topic)))
}

/// Commits a request that may create the queue or add topics. `planned` is its [`plan`].
pub(super) fn apply<'a>(
    node: &'a Node,
    mut request: QueueRequest,
    planned: &'a Queue,
) -> BoxFuture<'a, Result<(), Error>> {
    Box::pin(async move {
        match find(node, &request.name) {
            Ok(before) => request.topics.retain(|topic| !before.reads(&topic.name)),
            Err(_) => check_name(node, &request.name).await?,
        }
        offsets::add_starts(node, &mut request.topics, &planned.settings).await?;
        request.held = held(planned);
        commit(node, &request).await?;
        gather::spread(node, planned.id).await;
        Ok(())
    })
}

/// Has the controller commit `request`, and waits until this broker's metadata has the change.
pub(super) fn commit<'a>(node: &'a Node, request: &'a QueueRequest) -> BoxFuture<'a, Result<(), Error>> {
    Box::pin(async move {
        call_controller(node, &ChangeQueue(request.clone())).await?;
        node.control.caught_up().await
    })
}

/// Checks that no consumer group has the name of a new queue.
///
/// # Errors
/// `INVALID_GROUP` if one has. A retriable error if its coordinator does not answer.
pub(super) fn check_name<'a>(node: &'a Node, name: &'a str) -> BoxFuture<'a, Result<(), Error>> {
    Box::pin(async move {
        let kind = InternalTopic::Groups;
        let known = node.table.with(|table| table.internal_topic(kind).map(|it| (it.id, it.partitions.len())));
        let (Some(known), began) = (known, Instant::now()) else { return Ok(()) };
        loop {
            let checked = match locate(node, &Caller::broker(node.id), kind, known, name).1 {
                Ok((to, _)) => call(node, to, &CheckName(name.to_owned()), COORDINATOR_MAX).await,
                Err(error) => Err(error),
            };
            match checked {
                Err(error) if error.is_retriable() && began.elapsed() > COORDINATOR_MAX => {
                    let text = format!("cannot check that no consumer group has the name `{name}`: {}", error.message);
                    return Err(Error::new(ErrorCode::NoLeader, text));
                }
                Err(error) if error.is_retriable() => tokio::time::sleep(AGAIN).await,
                checked => return checked,
            }
        }
    })
}

impl Runs<CheckName> for Queues {
    fn run<'a>(&'a self, _caller: &'a Caller, CheckName(name): CheckName) -> Running<'a, CheckName> {
        Box::pin(async move {
            let node = &self.node;
            match describe::describe(node, &Caller::broker(node.id), &name).await {
                Err(error) if error.code == ErrorCode::UnknownGroup => Ok(()),
                Err(error) => Err(error),
                Ok(_) => Err(Error::new(
                    ErrorCode::InvalidGroup,
                    format!(
                        "`{name}` is a consumer group, so no queue can have this name; choose another, or delete the \
                         group"
                    ),
                )),
            }
        })
    }
}

impl Runs<ChangeQueue> for Queues {
    fn run<'a>(&'a self, _caller: &'a Caller, ChangeQueue(request): ChangeQueue) -> Running<'a, ChangeQueue> {
        Box::pin(async move { self.node.control.command(MetadataCommand::Queue(Box::new(request))).await.map(drop) })
    }
}
