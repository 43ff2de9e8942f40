//! The table's part about deleted topics that can still come back.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use flowstone_deliveries::QueueId;
use flowstone_levels::gates;
use flowstone_protocol::{Timestamp, TopicId};

use super::super::deletion::Deletion;
use super::super::owed_markers::OwedMarkers;
use super::super::queues::{Queue, QueueTopic};
use super::{MetadataTable, Topic};

/// A deleted topic whose replicas' files are kept.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeletedTopic {
    /// The topic as it was at its deletion.
    pub topic: Arc<Topic>,
    pub deletion: Deletion,
    /// When a key was last erased under the topic's name. Closed replicas cannot erase, so they may still have the key.
    pub missed_erasure_at: Option<Timestamp>,
    /// Where each queue that has read the topic began in it. A queue knows its topics by name, so its own entry may
    /// belong to a newer topic by the time this one comes back.
    pub(in crate::metadata) readers: BTreeMap<QueueId, Arc<QueueTopic>>,
}

impl DeletedTopic {
    /// Returns the queues that get the topic back: those that have read it, and have not removed its name since. Some of
    /// them may be deleted.
    pub fn queues<'a>(&'a self, table: &'a MetadataTable) -> impl Iterator<Item = &'a Queue> {
        let queues = table.queue_table();
        let known = self.readers.keys().filter_map(|id| match queues.with_id(*id) {
            Some(living) => Some(&**living),
            None => queues.deleted_with_id(*id).map(|deleted| &deleted.queue),
        });
        known.filter(|queue| queue.reads(&self.topic.name))
    }
}

/// All deleted topics that can still come back. Several of them may have had the same name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeletedTopics {
    topics: BTreeMap<TopicId, Arc<DeletedTopic>>,
    /// Number of partitions of `topics`.
    partitions: usize,
}

impl DeletedTopics {
    pub fn get(&self, id: TopicId) -> Option<&Arc<DeletedTopic>> {
        self.topics.get(&id)
    }

    /// Returns all of them, sorted by id.
    pub fn all(&self) -> impl Iterator<Item = &Arc<DeletedTopic>> {
        self.topics.values()
    }

    /// Returns the topics that had this name. The last that was deleted comes first.
    pub fn named(&self, name: &str) -> impl Iterator<Item = &Arc<DeletedTopic>> + use<'_> {
        let mut named: Vec<_> = self.all().filter(|deleted| deleted.topic.name == name).collect();
        named.sort_by_key(|deleted| Reverse(deleted.deletion.at));
        named.into_iter()
    }

    pub fn len(&self) -> usize {
        self.topics.len()
    }

    pub fn is_empty(&self) -> bool {
        self.topics.is_empty()
    }

    pub fn partition_count(&self) -> usize {
        self.partitions
    }

    pub(super) fn insert(&mut self, deleted: DeletedTopic) {
        self.partitions += deleted.topic.partitions.len();
        let earlier = self.topics.insert(deleted.topic.id, Arc::new(deleted));
        assert!(earlier.is_none(), "a topic was deleted twice");
    }

    pub(super) fn remove(&mut self, id: TopicId) -> Option<Arc<DeletedTopic>> {
        let deleted = self.topics.remove(&id)?;
        self.partitions -= deleted.topic.partitions.len();
        Some(deleted)
    }

    pub(super) fn get_mut(&mut self, id: TopicId) -> Option<&mut DeletedTopic> {
        self.topics.get_mut(&id).map(Arc::make_mut)
    }
}

impl MetadataTable {
    /// Returns the deleted topics that can still come back. Only a change of them replaces the `Arc` while a clone is
    /// kept.
    pub fn deleted_topics(&self) -> &Arc<DeletedTopics> {
        &self.deleted
    }

    /// Returns the topic with this id, also if it is deleted and can still come back.
    pub fn topic_or_deleted(&self, id: TopicId) -> Option<&Arc<Topic>> {
        self.topic(id).or_else(|| self.deleted.get(id).map(|deleted| &deleted.topic))
    }

    /// Returns the markers of the transactions that have ended while one of their topics was deleted.
    pub fn owed_markers(&self) -> &OwedMarkers {
        &self.owed_markers
    }

    /// Returns whether the feature level lets the cluster keep what is deleted.
    pub fn allows_undelete(&self) -> bool {
        gates::UNDELETE.is_open_at(self.feature_level())
    }

    /// Returns the value of `undelete.window` while it is unset; `None` if the cluster was formed without the setting,
    /// and has yet to reach the level of [`gates::SAFE_DEFAULTS`].
    pub fn default_undelete_window(&self) -> Option<Duration> {
        self.bootstrap_record()?.undelete_window
    }

    /// Returns how long a topic or queue that is deleted now can come back.
    pub fn undelete_window(&self) -> Duration {
        let window = self.config().undelete_window().or_else(|| self.default_undelete_window());
        window.filter(|_| self.allows_undelete()).unwrap_or_default()
    }
}
