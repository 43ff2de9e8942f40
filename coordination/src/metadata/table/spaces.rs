//! The table's part about spaces.

use std::collections::BTreeSet;
use std::ops::Bound::{Included, Unbounded};
use std::sync::Arc;

use flowstone_protocol::internal::SpaceChanged;
use flowstone_protocol::pb;

use super::{MetadataTable, Topic};
use crate::config::topic::TopicOverrides;
use crate::spaces::{Space, Spaces, TopicShape};

impl MetadataTable {
    /// Returns the spaces. Only a change of a space replaces the `Arc` while a clone is kept.
    pub fn spaces(&self) -> &Arc<Spaces> {
        &self.spaces
    }

    /// Returns the space to which a topic of this name belongs, whether it exists or not. Does not allocate.
    pub fn space_of_topic(&self, name: &str) -> Option<&Arc<Space>> {
        self.spaces.of(name).filter(|_| !self.access.is_internal_topic(name))
    }

    /// Returns the topics of one of this table's spaces, sorted by name.
    pub fn topics_in<'a>(&'a self, space: &'a Space) -> impl Iterator<Item = &'a Arc<Topic>> {
        let with_prefix = move |prefix: &'a str| {
            let from_prefix = self.names.range::<str, _>((Included(prefix), Unbounded));
            from_prefix.take_while(move |(name, _)| name.starts_with(prefix))
        };
        BTreeSet::from_iter(space.prefixes())
            .into_iter()
            .flat_map(with_prefix)
            .filter(|(name, _)| self.space_of_topic(name).is_some_and(|own| own.name == space.name))
            .filter_map(|(_, id)| self.topics.get(id))
    }

    pub fn partitions_in(&self, space: &Space) -> u64 {
        self.topics_in(space).map(|topic| topic.partitions.len() as u64).sum()
    }

    /// Counts a space's queues, and the names for which only settings are stored.
    pub fn queues_in(&self, space: &Space) -> u64 {
        let names = self.queues().map(|queue| queue.name.as_str()).chain(self.queues.presets().map(|(name, _)| name));
        names.filter(|name| self.spaces.of_group(name).is_some_and(|own| own.name == space.name)).count() as u64
    }

    /// Returns each rule of a space that one of its topics breaks, sorted by topic.
    pub fn breaches_in<'a>(&'a self, space: &'a Space) -> impl Iterator<Item = pb::SpaceBreach> {
        self.topics_in(space).filter(|_| !space.rules.is_empty()).flat_map(move |topic| {
            let shape = topic.shape(self.config.topic_defaults());
            space.rules.iter().filter_map(move |rule| {
                let value = rule.broken_by(&shape)?;
                Some(pb::SpaceBreach { topic: topic.name.clone(), rule: rule.to_string(), value })
            })
        })
    }

    /// Returns a copy of the table that has `space`, to show what a change would do. The space must fit.
    #[must_use]
    pub fn with_space(&self, space: Space) -> Self {
        let mut table = self.clone();
        table.change_spaces(|spaces| spaces.put(space));
        table
    }

    /// Returns whether `record` changes more than which limits are used up.
    pub(super) fn redefines_space(&self, record: &SpaceChanged) -> bool {
        record.space.as_ref().is_none_or(|new| self.spaces.named(&new.name).is_none_or(|old| old.to_pb() != *new))
    }

    pub(super) fn change_spaces(&mut self, change: impl FnOnce(&mut Spaces)) {
        change(Arc::make_mut(&mut self.spaces));
        let access = self.access.with_owners(self.spaces.owners());
        if !access.has_owners_of(&self.access) {
            self.access = Arc::new(access);
        }
    }
}

impl Topic {
    /// Returns what the rules of a space read of the topic, if the cluster has these `defaults`.
    pub(in crate::metadata) fn shape<'a>(&'a self, defaults: &'a TopicOverrides) -> TopicShape<'a> {
        let counts = || self.partitions.iter().map(|entry| entry.replicas().len());
        TopicShape {
            partitions: self.partitions.len(),
            replicas: (counts().min().unwrap_or_default(), counts().max().unwrap_or_default()),
            defaults,
            overrides: &self.overrides,
        }
    }
}
