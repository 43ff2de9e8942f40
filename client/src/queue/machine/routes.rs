//! The topics of a queue, and the leaders of their partitions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use flowstone_protocol::{TopicId, TopicPartition};

use crate::error::Error;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::queue) struct Routes {
    /// Each topic's name, and its leaders by partition. It has no partitions while the client's metadata lacks it.
    pub(in crate::queue) topics: BTreeMap<TopicId, (Arc<str>, Vec<Option<i32>>)>,
}

impl Routes {
    pub(in crate::queue) fn name(&self, topic: TopicId) -> Option<&Arc<str>> {
        self.topics.get(&topic).map(|(name, _)| name)
    }

    pub(in crate::queue) fn leader(&self, tp: TopicPartition) -> Option<i32> {
        let (_, leaders) = self.topics.get(&tp.topic)?;
        *leaders.get(usize::try_from(tp.partition.get()).ok()?)?
    }

    pub(super) fn leaders(&self) -> BTreeSet<i32> {
        self.topics.values().flat_map(|(_, leaders)| leaders).flatten().copied().collect()
    }

    /// Adds the topic's name and the partition to `error`, if the name is known.
    pub(super) fn place(&self, error: Error, tp: TopicPartition) -> Error {
        match self.name(tp.topic) {
            Some(name) => error.at(name, tp.partition.get()),
            None => error,
        }
    }
}
