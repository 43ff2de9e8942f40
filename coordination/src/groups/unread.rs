//! Tracks how long ago each consumer group stopped consuming a topic for which it has committed offsets. The
//! coordinator keeps these times only in memory.
//!
//! The time of the last commit is no substitute, because members commit only offsets that have changed. If a topic gets
//! no new records, its last commit is old even while the group reads it.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use flowstone_protocol::TopicId;

use super::state::{Group, Member};

/// For each group, the topics that no member has read for so long that their committed offsets may expire.
pub type ExpiredTopics = HashMap<Arc<str>, HashSet<TopicId>>;

/// For each group, the topics that have committed offsets but that no member reads. Each topic has the time since which
/// it has been unread.
#[derive(Debug, Default)]
pub struct UnreadTopics(HashMap<Arc<str>, HashMap<TopicId, Instant>>);

impl UnreadTopics {
    /// Removes the topics that `member` reads from the unread topics of `group`. A member reads a topic if it owns or
    /// is assigned one of the topic's partitions.
    pub fn read_by(&mut self, group: &str, member: &Member) {
        if let Some(unread) = self.0.get_mut(group) {
            for topic in topics_of(member) {
                unread.remove(&topic);
            }
        }
    }

    /// Updates the set of topics for which a group has committed offsets but which no member reads. Adds no topic while
    /// the group has no members, or while its target assignment is being computed.
    pub fn update(&mut self, name: &Arc<str>, group: &Group, now: Instant) {
        let read: HashSet<TopicId> = group.members.values().flat_map(|member| topics_of(member)).collect();
        self.set(name, group, &read, group.is_assigned(), now);
    }

    /// Updates the set of topics that no member of a classic group reads. The group must have members. `read` lists the
    /// topics to which the members subscribe. `None` means that the subscriptions could not be decoded; every topic
    /// then counts as read.
    pub fn update_classic(&mut self, name: &Arc<str>, group: &Group, read: Option<&HashSet<TopicId>>, now: Instant) {
        match read {
            Some(read) => self.set(name, group, read, true, now),
            None => drop(self.0.remove(name)),
        }
    }

    /// Updates the list of a group's unread topics. A topic is unread if the group has committed offsets for it, but no
    /// member consumes it.
    ///
    /// `read` holds topics that members consume; they are removed from the list. Topics are added to the list only if
    /// `is_complete` is true, which means that `read` holds all consumed topics.
    fn set(&mut self, name: &Arc<str>, group: &Group, read: &HashSet<TopicId>, is_complete: bool, now: Instant) {
        let committed: HashSet<TopicId> = group.offsets.keys().map(|tp| tp.topic).collect();
        let unread = self.0.entry(Arc::clone(name)).or_default();
        unread.retain(|topic, _| committed.contains(topic) && !read.contains(topic));
        if is_complete {
            for topic in committed.difference(read) {
                unread.entry(*topic).or_insert(now);
            }
        }
    }

    /// Lets the time of a group's unread topics begin again, for the topics that `is_excused` selects.
    pub fn excuse(&mut self, group: &str, is_excused: impl Fn(TopicId) -> bool) {
        if let Some(unread) = self.0.get_mut(group) {
            unread.retain(|topic, _| !is_excused(*topic));
        }
    }

    /// Removes all groups for which `stays` returns `false`.
    pub fn retain(&mut self, stays: impl Fn(&str) -> bool) {
        self.0.retain(|name, _| stays(name));
    }

    /// Returns, for each consumer group, the topics with committed offsets that no member has read for at least the
    /// duration `retention`.
    pub fn expired(&self, retention: Duration, now: Instant) -> ExpiredTopics {
        let is_expired = |since: &Instant| now.saturating_duration_since(*since) >= retention;
        let mut expired = ExpiredTopics::new();
        for (name, unread) in &self.0 {
            let topics: HashSet<TopicId> =
                unread.iter().filter(|(_, since)| is_expired(since)).map(|(topic, _)| *topic).collect();
            if !topics.is_empty() {
                expired.insert(Arc::clone(name), topics);
            }
        }
        expired
    }
}

/// Returns the topics of a group member's partitions: those that it owns, those in its target assignment, and those
/// that it has yet to give up. A topic appears once per partition.
fn topics_of(member: &Member) -> impl Iterator<Item = TopicId> + '_ {
    member.target.iter().chain(&member.owned).chain(&member.revoking).map(|tp| tp.topic)
}
