//! Applies the records that delete a topic, bring it back, or forget it for good.

use std::collections::BTreeMap;
use std::sync::Arc;

use flowstone_deliveries::QueueId;
use flowstone_protocol::internal::{ErasureMissed, TopicKept, TopicUndeleted};
use flowstone_protocol::{Error, Offset, Timestamp, TopicId};

use super::super::{DELETIONS_MAX, DeletedTopic, MetadataTable, Topic};
use crate::internal_topics::InternalTopic;
use crate::metadata::absence::Absence;
use crate::metadata::deletion::Deletion;
use crate::metadata::queues::QueueTopic;
use crate::metadata::records::{contradiction, malformed, parse_topic};

/// Maximum number of former names that a topic remembers.
const FORMER_NAMES_MAX: usize = 16;
/// The first feature level at which the mirrors of a topic stay known when it is gone.
// STORED(0.4.0): Its deletion of a topic also forgot the topic's mirrors.
const LEVEL_OF_OUTLIVING_MIRRORS: i32 = 6;

impl MetadataTable {
    /// Deletes a topic for good.
    pub(super) fn delete(&mut self, topic: &[u8], at: Offset) -> Result<(), Error> {
        let id = parse_topic(topic, at)?;
        let topic = self.take_topic(id, at)?;
        self.forget_topic(&topic);
        Ok(())
    }

    /// Deletes a topic so that it can come back.
    pub(super) fn keep(&mut self, record: TopicKept, at: Offset) -> Result<(), Error> {
        let id = parse_topic(&record.topic_id, at)?;
        let deletion = Deletion::parse(record.deletion.ok_or_else(|| malformed(at, "deletion"))?);
        let mut readers = BTreeMap::new();
        for reader in &record.readers {
            let starts = reader.topic.as_ref().and_then(QueueTopic::parse).ok_or_else(|| malformed(at, "readers"))?;
            readers.insert(QueueId(reader.queue_id), Arc::new(starts));
        }
        let topic = match record.topic {
            Some(_) if self.topic_or_deleted(id).is_some() => {
                return Err(contradiction(at, "it keeps a topic that exists"));
            }
            Some(of_checkpoint) => Arc::new(self.parse_created(of_checkpoint, at)?),
            None => self.take_topic(id, at)?,
        };
        Arc::make_mut(&mut self.deleted).insert(DeletedTopic {
            topic,
            deletion,
            is_unpromised: record.is_unpromised,
            is_name_reused: record.is_name_reused,
            missed_erasure_at: None,
            inherited: record.inherited.into_iter().map(|config| (config.key, config.value)).collect(),
            readers,
        });
        Ok(())
    }

    pub(super) fn undelete(&mut self, record: TopicUndeleted, at: Offset) -> Result<(), Error> {
        let id = parse_topic(&record.topic_id, at)?;
        if self.names.contains_key(&record.name) {
            return Err(contradiction(at, "it brings a topic back under a name that is taken"));
        }
        let deleted = Arc::make_mut(&mut self.deleted).remove(id);
        let deleted = deleted.ok_or_else(|| contradiction(at, "it brings back a topic that is not kept"))?;
        let topic = &deleted.topic;
        let earlier = topic.former_names.iter().filter(|name| **name != topic.name);
        let former_names = std::iter::once(&topic.name).chain(earlier).take(FORMER_NAMES_MAX).cloned().collect();
        let (returns, absence) = (topic.returns + 1, record.absence.map(Absence::parse));
        self.insert(Topic { name: record.name, former_names, returns, absence, changed_at: at, ..Topic::clone(topic) });
        // The cluster's defaults may have changed meanwhile.
        self.reconfigured(id, at)
    }

    pub(super) fn make_absence_up(&mut self, topic: &[u8], at: Offset) -> Result<(), Error> {
        let id = parse_topic(topic, at)?;
        self.topic_mut(id, at)?.absence = None;
        self.touch(id, at)
    }

    pub(super) fn purge(&mut self, topic: &[u8], at: Offset) -> Result<(), Error> {
        let id = parse_topic(topic, at)?;
        let purged = Arc::make_mut(&mut self.deleted).remove(id);
        let purged = purged.ok_or_else(|| contradiction(at, "it purges a topic that is not kept"))?;
        self.forget_topic(&purged.topic);
        // Groups keep their offsets until they learn of this second deletion.
        self.note_deletion(id, at);
        Ok(())
    }

    pub(super) fn miss_erasure(&mut self, record: &ErasureMissed, at: Offset) -> Result<(), Error> {
        let deleted = Arc::make_mut(&mut self.deleted).get_mut(parse_topic(&record.topic_id, at)?);
        let deleted = deleted.ok_or_else(|| contradiction(at, "it marks a topic that is not kept"))?;
        deleted.missed_erasure_at = Some(Timestamp::new(record.at));
        Ok(())
    }

    /// Removes a topic from the living ones, and from all that is derived from them.
    fn take_topic(&mut self, id: TopicId, at: Offset) -> Result<Arc<Topic>, Error> {
        let topic = self.topics.remove(&id).ok_or_else(|| contradiction(at, "it deletes a missing topic"))?;
        let named = self.names.remove(&topic.name);
        assert_eq!(named, Some(id), "the name `{}` did not lead to its topic", topic.name);
        if self.allows_whole_returns() {
            self.deleted.note_reuse(&topic.name);
        }
        if !topic.internal {
            assert!(self.partitions >= topic.partitions.len(), "the partitions of `{}` were not counted", topic.name);
            self.partitions -= topic.partitions.len();
        }
        if topic.coordinated() == Some(InternalTopic::Schemas) {
            Arc::make_mut(&mut self.access).set_has_registry(false);
        }
        for (tp, entry) in topic.entries() {
            self.count(tp, entry, false);
        }
        self.changed.remove(&(topic.changed_at, id));
        self.end_past_moves();
        self.note_deletion(id, at);
        Ok(topic)
    }

    /// Removes what is stored about a topic outside its own entry. Its mirrors still have its records, and stay known.
    fn forget_topic(&mut self, topic: &Topic) {
        if self.feature_level() >= LEVEL_OF_OUTLIVING_MIRRORS {
            Arc::make_mut(&mut self.known_mirrors).outlive_topic(topic.id, &topic.name);
        } else {
            Arc::make_mut(&mut self.known_mirrors).forget_topic(topic.id);
        }
        Arc::make_mut(&mut self.owed_markers).forget_topic(topic.id);
    }

    fn note_deletion(&mut self, id: TopicId, at: Offset) {
        self.deletions.push_back((at, id));
        if self.deletions.len() > DELETIONS_MAX {
            self.deletions_forgotten = self.deletions.pop_front().map(|(at, _)| at);
        }
    }
}
