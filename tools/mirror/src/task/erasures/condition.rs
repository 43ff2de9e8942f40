//! [`Condition`]: what the state machine knows of a partition, as far as erasures depend on it. Pure.

use std::collections::BTreeMap;

use flowstone_protocol::{Timestamp, TopicId};

use crate::topics::{MirrorPartition, MirrorTopic, Standing, Topics};

/// How a partition of the mirror relates to its source.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Course {
    /// It has not been compared with the source that answers now, which may have gone back.
    #[default]
    Unchecked,
    /// It is the beginning of the source's log.
    Following,
    /// It is stopped, and may have records that the source lacks. It does not grow.
    Parted,
    Promoted,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Condition {
    pub(super) course: Course,
    /// The partition was still a copy of its source at this time of the destination's clock.
    pub(super) caught_up_at: Timestamp,
}

/// The conditions of all partitions, by their topics' ids at the destination.
#[derive(Debug, Default)]
pub(super) struct Conditions(BTreeMap<TopicId, Vec<Condition>>);

impl Conditions {
    pub(super) fn of(topics: &Topics) -> Self {
        let mut conditions = BTreeMap::new();
        for (id, topic) in &topics.mirrored {
            conditions.insert(*id, topic.partitions.iter().map(|partition| condition(topic, partition)).collect());
        }
        Self(conditions)
    }

    /// Returns the conditions under a verdict, which stops every partition that is not promoted.
    pub(super) fn all_parted(mut self) -> Self {
        for condition in self.0.values_mut().flatten().filter(|condition| condition.course != Course::Promoted) {
            condition.course = Course::Parted;
        }
        self
    }

    /// Returns the partitions of a topic, in order; none if the state machine does not know it yet.
    pub(super) fn of_topic(&self, id: &[u8]) -> Vec<Condition> {
        TopicId::from_slice(id).and_then(|id| self.0.get(&id)).cloned().unwrap_or_default()
    }
}

fn condition(topic: &MirrorTopic, partition: &MirrorPartition) -> Condition {
    let course = if topic.standing == Standing::Promoted {
        Course::Promoted
    } else if topic.stop_of(partition).is_some() {
        Course::Parted
    } else if matches!(topic.standing, Standing::Copied(_)) && partition.copy.is_checked() {
        Course::Following
    } else {
        Course::Unchecked
    };
    Condition { course, caught_up_at: partition.copy.caught_up_at() }
}

/// Returns whether a topic has parted from its source; `None` if that is not known.
pub(super) fn has_parted(partitions: &[Condition]) -> Option<bool> {
    if partitions.iter().any(|partition| partition.course == Course::Parted) {
        return Some(true);
    }
    let all_follow = partitions.iter().all(|partition| partition.course == Course::Following);
    (all_follow && !partitions.is_empty()).then_some(false)
}
