//! The part of a group coordinator that concerns share groups: which ones a broker coordinates, and their members.
//!
//! A name is either a queue or a consumer group. Both kinds have the same coordinator.

use std::sync::Arc;
use std::time::Instant;

use flowstone_broker_node::access::{Operation, Resource};
use flowstone_broker_node::groups::calls::describe::describe;
use flowstone_broker_node::groups::calls::{coordinator_term, well_named};
use flowstone_broker_node::node::Node;
use flowstone_broker_queues::admin;
use flowstone_coordination::internal_topics::InternalTopic;
use flowstone_coordination::metadata::queues::Queue;
use flowstone_kafka::ErrorCode as Code;
use flowstone_protocol::ErrorCode;

use super::refusals::{Refused, check_group};
use crate::call::Call;
use crate::share::members::Coordinated;

/// Returns the queue with this name, as far as this broker knows.
pub(crate) fn known_queue(node: &Node, name: &str) -> Option<Arc<Queue>> {
    node.table.with(|table| table.queue(name).cloned())
}

/// Returns the queue with this name, which may have been created through another broker a moment ago.
pub(crate) async fn find_queue(node: &Node, name: &str) -> Option<Arc<Queue>> {
    if known_queue(node, name).is_none() {
        node.control.caught_up_soon().await;
    }
    known_queue(node, name)
}

/// Returns the queues that this broker lists and the caller may describe, each with Kafka's name of its state.
pub(crate) fn listed(call: &Call) -> Vec<(Arc<Queue>, &'static str)> {
    let (queues, lists_all) = call.node.table.with(|table| {
        // Until a client asks for a coordinator, there are none. The live broker with the lowest id stands in.
        let lowest = table.brokers().filter(|it| !it.fenced && !it.kafka_listeners.is_empty()).map(|it| it.id).min();
        let lists_all = table.internal_topic(InternalTopic::Groups).is_none() && lowest == Some(call.node.id);
        (table.queues().cloned().collect::<Vec<_>>(), lists_all)
    });
    let visible = queues.into_iter().filter(|queue| call.caller.may(Operation::Describe, Resource::Group(&queue.name)));
    let with_state = |queue: Arc<Queue>| {
        let is_active = coordinated(call, &queue.name).ok().map(|at| has_members(call, at));
        is_active.or(lists_all.then_some(false)).map(|is_active| (queue, state(is_active)))
    };
    visible.filter_map(with_state).collect()
}

/// Deletes a queue without members.
pub(crate) async fn delete(call: &Call, name: &str) -> Result<(), Refused> {
    check_group(call, Operation::Delete, name)?;
    check_empty(call, coordinated(call, name)?)?;
    call.audited(admin::share::delete(&call.shares().queues, &call.caller, name))
        .await
        .map_err(|error| Refused::of(call, error))
}

/// Returns Kafka's name for the state of a share group.
pub(super) const fn state(has_members: bool) -> &'static str {
    if has_members { "Stable" } else { "Empty" }
}

/// Checks that the name is valid, and that this broker is its coordinator.
pub(super) fn coordinated<'a>(call: &Call, name: &'a str) -> Result<Coordinated<'a>, Refused> {
    let term = well_named(name).and_then(|_| coordinator_term(&call.node, name));
    term.map(|term| Coordinated { name, term }).map_err(|error| Refused::of(call, error))
}

pub(super) fn check_empty(call: &Call, at: Coordinated<'_>) -> Result<(), Refused> {
    if has_members(call, at) {
        return Err(Refused::new(
            Code::NON_EMPTY_GROUP,
            format!("share group `{}` has members; stop them first", at.name),
        ));
    }
    Ok(())
}

/// Fails if a consumer group has this name. Only the coordinator can tell.
pub(super) async fn check_no_consumer_group(call: &Call, name: &str) -> Result<(), Refused> {
    match describe(&call.node, &call.caller, name).await {
        // Kafka's words, which scripts look for.
        Ok(_) => Err(Refused::new(Code::GROUP_ID_NOT_FOUND, format!("Group {name} is not a share group."))),
        Err(error) if error.code == ErrorCode::UnknownGroup => Ok(()),
        Err(error) => Err(Refused::of(call, error)),
    }
}

/// Returns the queue with this name, or why there is none.
pub(super) async fn existing_queue(call: &Call, name: &str) -> Result<Arc<Queue>, Refused> {
    if let Some(queue) = find_queue(&call.node, name).await {
        return Ok(queue);
    }
    check_no_consumer_group(call, name).await?;
    Err(Refused::new(Code::GROUP_ID_NOT_FOUND, format!("Group {name} not found.")))
}

fn has_members(call: &Call, at: Coordinated<'_>) -> bool {
    call.shares().members.lock().group(at, Instant::now()).is_some()
}
