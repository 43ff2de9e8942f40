//! The table's part about deleted topics that can still come back.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use flowstone_basics::levels::gates;
use flowstone_deliveries::QueueId;
use flowstone_protocol::{Timestamp, TopicId};

use super::super::deletion::{Deletion, Standing};
use super::super::owed_markers::OwedMarkers;
use super::super::queues::{Queue, QueueTopic};
use super::{MetadataTable, Topic};
use crate::config::topic::{TopicConfig, TopicOverrides};
use crate::spaces::Space;

/// A deleted topic whose replicas' files are kept.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeletedTopic {
    /// The topic as it was at its deletion.
    pub topic: Arc<Topic>,
    pub deletion: Deletion,
    /// Whether it was deleted through Kafka's protocol, which can neither promise a return nor confirm a final deletion.
    pub is_unpromised: bool,
    /// Whether another topic has had its name since. Kafka's consumers may then have positions in that one.
    pub is_name_reused: bool,
    /// When a key was last erased under the topic's name. Closed replicas cannot erase, so they may still have the key.
    pub missed_erasure_at: Option<Timestamp>,
    /// The settings that it has inherited at its deletion, of those that decide which records stay.
    pub(in crate::metadata) inherited: TopicOverrides,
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

    /// Notes that a topic with this name is going, after those that have had it before.
    pub(super) fn note_reuse(self: &mut Arc<Self>, name: &str) {
        let is_affected = |deleted: &Arc<DeletedTopic>| deleted.topic.name == name && !deleted.is_name_reused;
        if self.all().any(is_affected) {
            for deleted in Arc::make_mut(self).topics.values_mut().filter(|deleted| is_affected(deleted)) {
                Arc::make_mut(deleted).is_name_reused = true;
            }
        }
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

    /// Returns whether the feature level lets the cluster store what [`gates::WHOLE_RETURNS`] names.
    pub fn allows_whole_returns(&self) -> bool {
        gates::WHOLE_RETURNS.is_open_at(self.feature_level())
    }

    /// Returns what a deletion of the topic `name` stores of its space.
    pub(in crate::metadata) fn standing_of_topic(&self, name: &str) -> Option<Standing> {
        let earlier = self.deleted.all().map(|deleted| (deleted.topic.name.as_str(), &deleted.deletion));
        self.standing_of(name, earlier, |space| (self.partitions_in(space), space.limits.partitions))
    }

    /// Returns what a deletion of the queue `name` stores of its space.
    pub(in crate::metadata) fn standing_of_queue(&self, name: &str) -> Option<Standing> {
        let earlier = self.queue_table().deleted().map(|deleted| (deleted.queue.name.as_str(), &deleted.deletion));
        self.standing_of(name, earlier, |space| (self.queues_in(space), space.limits.groups))
    }

    /// `measure` returns a space's use and limit of the kind that is deleted, and `earlier` are the kept ones of that kind.
    fn standing_of<'a>(
        &self,
        name: &str,
        earlier: impl Iterator<Item = (&'a str, &'a Deletion)>,
        measure: impl FnOnce(&Space) -> (u64, Option<u64>),
    ) -> Option<Standing> {
        let standing = self.spaces().of(name).map_or(Standing::new("", 0, None), |space| {
            let (used, limit) = measure(space);
            // A series of deletions shares the room of its first one, so that it can be undone in any order.
            let inside = earlier.filter(|(name, _)| self.spaces().of(name).is_some_and(|own| own.name == space.name));
            let rooms = inside.filter_map(|(_, deletion)| Some(deletion.standing.as_ref()?.room));
            Standing::new(&space.owner, rooms.filter(|room| *room < u64::MAX).fold(used, u64::max), limit)
        });
        self.allows_whole_returns().then_some(standing)
    }

    /// Returns whether `name` has got, lost or changed its owner since this deletion.
    pub fn has_changed_hands(&self, name: &str, deletion: &Deletion) -> bool {
        let owner = self.spaces().of(name).map_or("", |space| space.owner.as_str());
        deletion.standing.as_ref().is_some_and(|standing| standing.owner != owner)
    }

    /// Returns the undeleted topics whose retention need no longer be prolonged, by the `earliest` clock.
    pub fn absences_made_up(&self, earliest: Timestamp) -> impl Iterator<Item = TopicId> {
        let is_made_up = move |topic: &&Arc<Topic>| {
            topic.absence.is_some_and(|absence| {
                let config = TopicConfig::resolve(&self.inherited(topic), &topic.overrides);
                config.is_ok_and(|config| absence.is_made_up(&config, earliest))
            })
        };
        self.topics.values().filter(is_made_up).map(|topic| topic.id)
    }

    /// Returns the value of `undelete.window` while it is unset; `None` if the cluster was formed without the setting,
    /// and has yet to reach the level of [`gates::SAFE_DEFAULTS`].
    pub fn default_undelete_window(&self) -> Option<Duration> {
        self.bootstrap_record()?.undelete_window
    }

    /// Returns how long a topic or queue that is deleted now can come back.
    pub fn undelete_window(&self) -> Duration {
        self.config().undelete_window().or_else(|| self.default_undelete_window()).unwrap_or_default()
    }
}
