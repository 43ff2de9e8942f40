//! Makes Kafka's consumers give up their positions in a topic, before a deleted one comes back under its name.
//!
//! They know a topic only by its name. So they would read on in the other topic at the same offsets, and commit those. A
//! member that was removed cannot commit. It joins again, and begins at its group's offsets, which belong to a topic's id.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use flowstone_coordination::groups::pattern::Patterns;
use flowstone_coordination::groups::state::Member;
use flowstone_coordination::internal_topics::InternalTopic;
use flowstone_kafka::messages::CONSUMER_PROTOCOL_TYPE;
use flowstone_protocol::peer::{RemoveReadersRequest, RemoveReadersResponse};
use flowstone_protocol::{BrokerId, Error, ErrorCode};
use futures::future::join_all;

use super::caught_up;
use super::classic::leave;
use crate::access::Caller;
use crate::cluster::broker_calls::{RemoveReaders, Running, Runs, send};
use crate::groups::classic_members::subscription;
use crate::groups::led::LedGroups;
use crate::node::Node;

/// Time in which a broker must have removed the members of its groups.
const ANSWER_MAX: Duration = Duration::from_secs(2);

/// Removes each member of a Kafka client that reads a topic with this name from its group.
///
/// # Errors
/// A retriable error if some coordinator has not done that.
pub(crate) async fn remove_readers(node: &Node, topic: &str) -> Result<(), Error> {
    let coordinators = node.table.with(|table| Some(table.internal_topic(InternalTopic::Groups)?.partitions.len()));
    let Some(coordinators) = coordinators else { return Ok(()) };
    let running: Vec<BrokerId> =
        node.table.with(|table| table.brokers().filter(|broker| !broker.fenced).map(|broker| broker.id).collect());
    let answers = join_all(running.into_iter().map(|broker| ask(node, broker, topic))).await;
    let covered: BTreeSet<i32> = answers.into_iter().flatten().flat_map(|answer| answer.covered).collect();
    if covered.len() == coordinators {
        return Ok(());
    }
    let text = format!(
        "another topic has had the name `{topic}`, and not all groups can be told to forget their positions in it; \
         try again once `__consumer_offsets` has all its leaders, or choose another name: --as NAME"
    );
    Err(Error::new(ErrorCode::LeaderNotReady, text).with_topic(topic))
}

async fn ask(node: &Node, broker: BrokerId, topic: &str) -> Option<RemoveReadersResponse> {
    let call = RemoveReaders(RemoveReadersRequest { topic: topic.to_owned() });
    if broker != node.id {
        return send(&node.control.peers, broker, &call, ANSWER_MAX).await.ok();
    }
    let caller = Caller::broker(broker);
    tokio::time::timeout(node.control.prolonged(ANSWER_MAX), node.run(&caller, call)).await.ok()?.ok()
}

/// Does this broker's part of [`remove_readers`].
impl Runs<RemoveReaders> for Node {
    fn run<'a>(&'a self, _caller: &'a Caller, RemoveReaders(request): RemoveReaders) -> Running<'a, RemoveReaders> {
        Box::pin(async move {
            let all = self.groups.all();
            let removals = join_all(all.iter().map(|led| remove_in(self, led, &request.topic))).await;
            let done = all.iter().zip(removals).filter(|(_, removal)| removal.is_ok());
            Ok(RemoveReadersResponse { covered: done.map(|(led, _)| led.partition.tp.partition.get()).collect() })
        })
    }
}

async fn remove_in(node: &Node, led: &LedGroups, topic: &str) -> Result<(), Error> {
    caught_up(node, &led.partition).await?;
    let (node, caller) = (node.this.upgrade().ok_or_else(Error::shutting_down)?, Caller::broker(node.id));
    for (group, members) in readers(led, topic) {
        tracing::info!(group = &*group, topic, "removing members from their group, because a deleted topic comes back");
        let leaving: Vec<(&str, &str)> = members.iter().map(|member| (&**member, "")).collect();
        // A single member is refused only if it has gone by itself.
        drop(leave(&node, &caller, &group, &leaving).await?);
    }
    Ok(())
}

/// Returns the ids of the Kafka members that read `topic`, by their groups. The native client knows topics by their ids.
fn readers(led: &LedGroups, topic: &str) -> BTreeMap<Arc<str>, Vec<Arc<str>>> {
    let mut readers: BTreeMap<_, Vec<_>> = BTreeMap::new();
    let mut add = |group: &Arc<str>, member: &Arc<str>| {
        readers.entry(Arc::clone(group)).or_default().push(Arc::clone(member));
    };
    let mut patterns = Patterns::default();
    led.view.with(|table| {
        for (name, group) in table.groups().filter(|(_, group)| group.has_assigned_members()) {
            for (id, member) in group.members.iter().filter(|(_, member)| member.polls() || member.is_classic()) {
                if member.topics.iter().any(|own| own == topic) || patterns.of(member).matches(topic) {
                    add(name, id);
                }
            }
        }
    });
    led.classic.for_each(|name, machine| {
        if machine.generation().protocol_type == CONSUMER_PROTOCOL_TYPE {
            machine.members().iter().filter(|(_, member)| reads(member, topic)).for_each(|(id, _)| add(name, id));
        }
    });
    readers
}

/// Returns whether a member of a classic group subscribes to `topic`, or has yet to give up a partition of it.
fn reads(member: &Member, topic: &str) -> bool {
    subscription(&member.metadata).is_some_and(|it| {
        it.topics.iter().any(|own| **own == *topic) || it.owned_partitions.iter().any(|own| *own.topic == *topic)
    })
}
