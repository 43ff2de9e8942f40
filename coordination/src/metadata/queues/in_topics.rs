//! Relates a queue to the topics that have its topics' names now. They may be restored ones, or new ones.

use std::sync::Arc;

use flowstone_basics::levels::gates;
use flowstone_protocol::{Offset, PartitionId, TopicId};

use super::{Queue, QueueStart, QueueTopic};
use crate::metadata::table::{MetadataTable, Topic};

impl Queue {
    /// Returns where the queue begins in a partition of `topic`; `None` if it does not read the topic.
    pub fn start_in(&self, topic: &Topic, partition: PartitionId) -> Option<QueueStart> {
        self.topics.get(&topic.name).filter(|_| !topic.internal).map(|own| own.start_in(topic, partition))
    }

    /// Returns the offset below which the queue has the jobs of this partition in another of its topics, so that they
    /// must not run here too. Of a topic and its restored copy, the one that has joined the queue later is left out.
    pub fn duplicated_to(&self, table: &MetadataTable, topic: &Topic, partition: PartitionId) -> Offset {
        let Some(own) = self.topics.get(&topic.name) else { return Offset::ZERO };
        let at = |ends: &[Offset]| ends.get(partition.get() as usize).copied();
        if own.topic == topic.id {
            return at(&own.copied_to).unwrap_or(Offset::ZERO);
        }
        // The queue has got this topic only by its name. It may be a copy that was restored after its origin came back.
        let origins = topic.origins.iter().filter_map(|origin| table.topic(origin.topic));
        let read_first = origins.filter(|it| self.topics.get(&it.name).is_some_and(|own| own.copied_to.is_empty()));
        read_first.filter_map(|origin| at(&shared_ends(topic, origin.id))).max().unwrap_or(Offset::ZERO)
    }

    /// Returns the entry with which the queue gets back a topic that it has read with `starts`.
    pub(in crate::metadata) fn returning_topic(
        &self,
        table: &MetadataTable,
        id: TopicId,
        starts: &Arc<QueueTopic>,
    ) -> Arc<QueueTopic> {
        // In a copy in which somebody has chosen starts, the queue may have passed jobs without running them.
        let is_read_whole = |copy: &&Arc<Topic>| {
            let own = &self.topics[&copy.name];
            own.topic != copy.id || own.starts.is_empty()
        };
        let copies = self.topics_in(table).filter(is_read_whole);
        let copied_to = copies.map(|copy| shared_ends(copy, id)).max().unwrap_or_default();
        if copied_to.is_empty() || !gates::KEPT_WORK.is_open_at(table.feature_level()) {
            return Arc::clone(starts);
        }
        let own = table.topic_or_deleted(id).map_or_else(|| QueueTopic::clone(starts), |it| starts.carried_to(it));
        Arc::new(QueueTopic { copied_to, ..own })
    }

    /// Returns the queue's topics that exist, sorted by name.
    pub fn topics_in<'a>(&'a self, table: &'a MetadataTable) -> impl Iterator<Item = &'a Arc<Topic>> {
        self.topics.keys().filter_map(|name| table.topic_named(name)).filter(|topic| !topic.internal)
    }

    /// Returns the mirror whose copier moves the queue, until all its topics are promoted.
    pub fn live_mirror(&self, table: &MetadataTable) -> Option<&str> {
        let is_live = |name: &&str| self.topics_in(table).any(|it| it.live_mirror().is_some_and(|it| it.name == *name));
        self.mirror.as_deref().filter(is_live)
    }

    /// Returns whether the copier of `mirror` may replace the queue with the source's. That holds for its copies, and
    /// for the queues of a former source, which have read their topics since before those were mirrors, or have none.
    pub fn yields_to(&self, table: &MetadataTable, mirror: &str) -> bool {
        let was_read_before = |topic: &Arc<Topic>| {
            let began = topic.live_mirror().filter(|it| it.name == mirror)?.created_at;
            // A generation is at least the time at which the queue got the topic.
            Some(self.was_reversed_with(topic) || self.topics[&topic.name].generation.0.cast_signed() < began.get())
        };
        let is_former = self.topics_in(table).filter_map(was_read_before).min().unwrap_or(self.topics.is_empty());
        self.mirror.as_deref() == Some(mirror) || is_former
    }

    /// Returns the mirror whose copier may delete the queue. All topics of the queue belong to that mirror, and the
    /// queue is its copy, or was there before the reversal.
    pub fn owning_mirror<'a>(&'a self, table: &'a MetadataTable) -> Option<&'a str> {
        let mirror_of = |topic: &'a Arc<Topic>| topic.live_mirror().map(|mirror| mirror.name.as_str());
        let Some(first) = self.topics_in(table).next() else {
            return self.mirror.as_deref().filter(|name| table.topics().any(|topic| mirror_of(topic) == Some(*name)));
        };
        let name = mirror_of(first)?;
        let is_copy = self.mirror.as_deref() == Some(name);
        let is_owned =
            |topic: &'a Arc<Topic>| mirror_of(topic) == Some(name) && (is_copy || self.was_reversed_with(topic));
        self.topics_in(table).all(is_owned).then_some(name)
    }

    /// Returns whether `topic` was an ordinary one that has become a mirror after the queue was created.
    fn was_reversed_with(&self, topic: &Topic) -> bool {
        topic.writers_version > 0 && topic.live_mirror().is_some_and(|mirror| self.created_at < mirror.created_at)
    }
}

impl QueueTopic {
    pub(super) fn start_in(&self, topic: &Topic, partition: PartitionId) -> QueueStart {
        let at_log_start = QueueStart { generation: self.generation, offset: None, leader_epoch: None };
        let Some(&start) = self.starts.get(&partition) else { return at_log_start };
        if topic.id == self.topic {
            return start;
        }
        // A restored topic shares the offsets below each cut with its origins. Any other topic shares none.
        let Some(last) = topic.origins.iter().position(|origin| origin.topic == self.topic) else {
            return at_log_start;
        };
        let ends = topic.origins[..=last].iter().map(|origin| origin.ends.get(partition.get() as usize).copied());
        QueueStart { generation: start.generation, offset: start.offset.min(ends.min().flatten()), leader_epoch: None }
    }

    /// Returns the same starts as those of `topic`, which may have replaced the topic that they belong to.
    pub(in crate::metadata) fn carried_to(&self, topic: &Topic) -> Self {
        let starts = self.starts.keys().map(|&partition| (partition, self.start_in(topic, partition)));
        let starts = starts.filter(|(_, start)| start.offset.is_some() || start.generation != self.generation);
        let copied_to = if topic.id == self.topic { self.copied_to.clone() } else { Vec::new() };
        Self { topic: topic.id, starts: starts.collect(), copied_to, ..*self }
    }
}

/// Returns, by partition, the offset below which `copy` has the restored records of the topic `origin`. The list is empty
/// if it is no copy of that topic.
pub(in crate::metadata) fn shared_ends(copy: &Topic, origin: TopicId) -> Vec<Offset> {
    let last = copy.origins.iter().position(|it| it.topic == origin);
    let steps = last.map(|last| &copy.origins[..=last]).filter(|steps| steps.iter().all(|step| step.is_archived));
    let lower = |ends: Vec<Offset>, other: Vec<Offset>| ends.into_iter().zip(other).map(|(a, b)| a.min(b)).collect();
    steps.into_iter().flatten().map(|step| step.ends.clone()).reduce(lower).unwrap_or_default()
}
