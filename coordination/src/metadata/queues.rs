//! What the metadata stores about a queue: its settings, and where it begins in its topics.
//!
//! What a queue has delivered is in the log of each partition.

pub mod holds;
pub(super) mod in_topics;
mod table;

use std::collections::BTreeMap;
use std::sync::Arc;

use flowstone_deliveries::{Generation, QueueId};
use flowstone_protocol::internal::{self, ConfigValue, QueueChanged};
use flowstone_protocol::pb::FormerQueueName;
use flowstone_protocol::{LeaderEpoch, Offset, PartitionId, Timestamp, TopicId};

use crate::config::queue::{QueueConfigs, QueueSettings};

pub use self::table::{DeletedQueue, Positions, QueueTable};

/// Maximum number of names that have a queue or settings.
pub(crate) const QUEUES_MAX: usize = 10_000;
/// Maximum number of queues that read one topic. Each of them adds to the checkpoint of every partition.
pub(crate) const QUEUES_PER_TOPIC_MAX: usize = 64;
/// Maximum number of start offsets of all queues together. Even in one queue, they fit into one command's records.
pub(crate) const STARTS_MAX: usize = 400_000;

/// A named reader of topics, whose workers share every partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Queue {
    pub id: QueueId,
    pub name: String,
    /// The keys that are set.
    pub configs: QueueConfigs,
    pub settings: QueueSettings,
    /// By name. A topic stays here after its deletion, and the queue reads the next one with that name.
    pub topics: BTreeMap<String, Arc<QueueTopic>>,
    pub created_at: Timestamp,
    /// The mirror whose copier has created the queue, or has taken it over.
    pub mirror: Option<String>,
    /// When the last exact copy that has changed the queue was read at the source; 0 for never.
    pub copied_at: Timestamp,
    /// The names under which it was deleted before it came back under another, oldest first.
    pub former_names: Vec<FormerQueueName>,
}

/// Where a queue begins in one topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueTopic {
    /// The topic that `starts` belong to.
    pub(super) topic: TopicId,
    /// Generation of the partitions that are not in `starts`. They begin at their log start.
    pub(super) generation: Generation,
    pub(super) starts: BTreeMap<PartitionId, QueueStart>,
    /// Whether a user who may alter the topic has added it. A mere reader must not be able to stop producers.
    pub(super) may_stop_producers: bool,
    /// By partition, the offset below which the queue has the same jobs in a restored copy of the topic.
    pub(super) copied_to: Vec<Offset>,
}

/// Where a queue begins in one partition. It applies unless the stored state has this generation or a higher one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueueStart {
    pub generation: Generation,
    /// `None` for the log start.
    pub offset: Option<Offset>,
    /// The partition's leader epoch when `offset` was chosen. If a loss has ended that epoch below the offset, the queue
    /// begins at the epoch's end.
    pub leader_epoch: Option<LeaderEpoch>,
}

impl Queue {
    /// Returns whether the queue reads the topic with this name.
    pub fn reads(&self, topic: &str) -> bool {
        self.topics.contains_key(topic)
    }

    /// Returns whether the queue has read this topic, which may have had another name then.
    pub fn has_read(&self, name: &str, id: TopicId) -> bool {
        self.reads(name) || self.topics.values().any(|own| own.topic == id)
    }

    /// Returns whether the queue had `name` at the time `at`, before it got its present one.
    pub fn was_named(&self, name: &str, at: Timestamp) -> bool {
        self.former_names.iter().any(|it| it.name == name && (it.from_ms..=it.until_ms).contains(&at.get()))
    }

    /// Returns the names of the topics that the queue holds with a bound of its own.
    pub fn held_topics(&self) -> impl Iterator<Item = &String> {
        self.topics.keys().filter(|_| self.settings.hold_bytes.is_some())
    }

    /// Returns the number of entries that count towards the cluster's limit of starts.
    pub(crate) fn start_count(&self) -> usize {
        self.topics.values().map(|topic| 1 + topic.starts.len()).sum()
    }

    /// Returns the record that makes this queue of `before`, which has the same id.
    pub(super) fn show(&self, before: Option<&Self>) -> QueueChanged {
        let none = BTreeMap::new();
        let before = before.map_or(&none, |before| &before.topics);
        let changed = self.topics.iter().filter(|(name, topic)| before.get(*name) != Some(topic));
        QueueChanged {
            id: self.id.0,
            name: self.name.clone(),
            configs: show_configs(&self.configs),
            topics: changed.map(|(name, topic)| topic.show(name)).collect(),
            created_at: self.created_at.get(),
            copied_at: self.copied_at.get(),
            mirror: self.mirror.clone().unwrap_or_default(),
            removed_topics: before.keys().filter(|name| !self.topics.contains_key(*name)).cloned().collect(),
            former_names: self.former_names.clone(),
        }
    }
}

impl QueueTopic {
    fn highest_generation(&self) -> Generation {
        self.starts.values().map(|start| start.generation).fold(self.generation, Ord::max)
    }

    pub(super) fn show(&self, name: &str) -> internal::QueueTopic {
        let starts = self.starts.iter().map(|(partition, start)| internal::QueueStart {
            partition: partition.get(),
            generation: start.generation.0,
            offset: start.offset.map(Offset::get),
            leader_epoch: start.leader_epoch.map(LeaderEpoch::get),
        });
        let (topic_id, generation) = (self.topic.to_bytes().to_vec().into(), self.generation.0);
        internal::QueueTopic {
            name: name.to_owned(),
            topic_id,
            generation,
            starts: starts.collect(),
            may_stop_producers: self.may_stop_producers,
            copied_to: self.copied_to.iter().map(|offset| offset.get()).collect(),
        }
    }

    /// Returns `None` if the topic's id is malformed.
    pub(super) fn parse(shown: &internal::QueueTopic) -> Option<Self> {
        let starts = shown.starts.iter().map(|start| {
            let (offset, leader_epoch) = (start.offset.map(Offset::new), start.leader_epoch.map(LeaderEpoch::new));
            let generation = Generation(start.generation);
            (PartitionId::new(start.partition), QueueStart { generation, offset, leader_epoch })
        });
        let topic = TopicId::from_slice(&shown.topic_id)?;
        Some(Self {
            topic,
            generation: Generation(shown.generation),
            starts: starts.collect(),
            may_stop_producers: shown.may_stop_producers,
            copied_to: shown.copied_to.iter().copied().map(Offset::new).collect(),
        })
    }
}

fn show_configs(configs: &QueueConfigs) -> Vec<ConfigValue> {
    configs.iter().map(|(key, value)| ConfigValue { key: key.clone(), value: value.clone() }).collect()
}
