//! Collects the topics and the lag of all groups that this broker coordinates, for a list of groups.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use flowstone_coordination::internal_topics::InternalTopic;
use flowstone_protocol::{TopicId, pb};

use super::offsets::Fetched;
use crate::access::{Caller, Operation, Resource};
use crate::coordinator_routing::{known, led_here};
use crate::groups::classic_members::read_topics;
use crate::groups::lag::positions;
use crate::node::Node;

/// How far one group has read.
#[derive(Debug)]
pub struct Progress {
    /// The topics that the group reads and the caller may describe, sorted by name.
    pub topics: Vec<pb::TopicLag>,
    /// The group's committed offsets in the requested topic.
    pub offsets: Vec<Fetched>,
}

/// Returns the progress of each group, by name. With a `topic`, returns only the groups that read it. The lag is that
/// of the last computation, so no other broker is asked.
pub fn progress(node: &Node, caller: &Caller, topic: Option<&str>) -> HashMap<Arc<str>, Progress> {
    let lag = node.groups.lag();
    let visible_name = |id: TopicId| {
        let name = node.table.with(|table| table.topic(id).map(|topic| topic.name.clone()))?;
        caller.may(Operation::Describe, Resource::Topic(&name)).then_some(name)
    };
    let mut all = HashMap::new();
    for led in node.groups.all() {
        let names: Vec<Arc<str>> = led.view.with(|table| table.groups().map(|(name, _)| Arc::clone(name)).collect());
        for name in names {
            // Reads one group at a time, because the coordinator has to wait while its table is read.
            let Some(group) = led.view.with(|table| table.shared_group(&name)) else { continue };
            let ids: BTreeSet<TopicId> = positions(node, &group).keys().map(|tp| tp.topic).collect();
            let mut read: Vec<_> = ids.into_iter().filter_map(|id| Some((visible_name(id)?, id))).collect();
            read.sort_unstable();
            let wanted = read.iter().find(|(name, _)| Some(name.as_str()) == topic).map(|(_, id)| *id);
            if topic.is_some() && wanted.is_none() {
                continue;
            }
            let offsets = group.offsets.iter().filter(|(tp, _)| Some(tp.topic) == wanted);
            let mut offsets: Vec<Fetched> = offsets.map(|(tp, offset)| (*tp, Ok(Some(offset.clone())))).collect();
            offsets.sort_unstable_by_key(|(tp, _)| *tp);
            let topics = read.into_iter().map(|(topic, id)| {
                let row = lag.of(&name, id);
                let age_ms = row.and_then(|row| lag.age(row)).map(|age| age.as_millis() as u64);
                pb::TopicLag { topic, records: row.and_then(|row| row.records), age_ms }
            });
            let progress = Progress { topics: topics.collect(), offsets };
            all.insert(name, progress);
        }
    }
    all
}

/// Returns the topics to which the present members of these groups subscribe, whether or not they fetch.
pub fn subscribed_topics(node: &Node) -> HashSet<TopicId> {
    let mut topics = HashSet::new();
    for led in node.groups.all() {
        let names: Vec<Arc<str>> = led.view.with(|table| table.groups().map(|(name, _)| Arc::clone(name)).collect());
        let groups = names.iter().filter_map(|name| led.view.with(|table| table.shared_group(name)));
        topics.extend(groups.filter_map(|group| read_topics(node, &group)).flatten());
    }
    topics
}

/// Returns the partitions of `__consumer_offsets` whose groups this broker has loaded and coordinates.
pub fn coverage(node: &Node) -> pb::GroupCoverage {
    let led = led_here(node, InternalTopic::Groups).into_iter().map(|(partition, _)| partition.tp);
    pb::GroupCoverage {
        partitions: known(node, InternalTopic::Groups).map_or(0, |(_, partitions)| partitions as i32),
        listed: led.filter(|tp| node.groups.get(*tp).is_some()).map(|tp| tp.partition.get()).collect(),
    }
}
