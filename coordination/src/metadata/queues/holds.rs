//! Decides who keeps the records of a partition from retention and compaction, and up to which bound.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

use flowstone_protocol::{Offset, PartitionId, TopicId};
use flowstone_storage::{HoldBound, QueueHold};

use super::{Positions, Queue, QueueTable, QueueTopic};
use crate::config::topic::{OVERDUE_BYTES, effective};
use crate::metadata::table::{MetadataTable, Topic};

/// A holder of a topic's records that is no queue. It never stops producers.
#[derive(Clone, Debug)]
pub enum Keeper {
    /// A table, which holds the records that it has not read.
    Table { group: String, positions: Arc<Positions> },
    /// A dead-letter topic without a retention of its own keeps all letters.
    Letters,
}

impl Keeper {
    /// Returns the first held offset of a partition; `None` for the log start.
    pub fn start_in(&self, partition: PartitionId) -> Option<Offset> {
        match self {
            Self::Table { positions, .. } => positions.get(&partition).copied(),
            Self::Letters => None,
        }
    }
}

/// Returns the bound of the holds in `topic` that nobody has asked for; `None` if the topic allows none.
pub fn overdue_bytes_max(table: &MetadataTable, topic: &Topic) -> Option<u64> {
    effective(table.config().topic_defaults(), &topic.overrides, OVERDUE_BYTES).parse().ok().filter(|bytes| *bytes > 0)
}

impl Queue {
    /// Returns the bound of the queue's hold in `topic`; `None` if it holds nothing there.
    pub fn bound_in(&self, table: &MetadataTable, topic: &Topic) -> Option<(u64, HoldBound)> {
        let own = self.entry_of(topic)?;
        if !self.settings.has_default_hold {
            return Some((self.settings.hold_bytes?, HoldBound::Backlog));
        }
        let bound = if own.may_stop_producers { HoldBound::Overdue } else { HoldBound::Yielding };
        Some((overdue_bytes_max(table, topic)?, bound))
    }

    /// Returns whether the queue's hold refuses the producers of the topic with this name when it is full.
    pub fn may_stop_producers(&self, topic: &str) -> bool {
        let by_default = |own: &QueueTopic| self.settings.has_default_hold && own.may_stop_producers;
        self.topics.get(topic).is_some_and(|own| self.settings.hold_bytes.is_some() || by_default(own))
    }

    /// Returns the entry of `topic`, which may have come back under another name since the queue was deleted.
    fn entry_of(&self, topic: &Topic) -> Option<&Arc<QueueTopic>> {
        self.topics.get(&topic.name).or_else(|| self.topics.values().find(|own| own.topic == topic.id))
    }

    fn hold_in(&self, table: &MetadataTable, topic: &Topic, partition: PartitionId) -> Option<QueueHold> {
        let (bytes_max, bound) = self.bound_in(table, topic)?;
        let start = self.entry_of(topic)?.start_in(topic, partition);
        let (name, generation) = (self.name.clone(), start.generation.0);
        Some(QueueHold { queue: self.id.0, name, generation, start: start.offset, bytes_max, bound })
    }
}

impl MetadataTable {
    /// Returns the holds of one partition.
    pub fn holds_in(&self, topic: &Topic, partition: PartitionId) -> Vec<QueueHold> {
        if topic.internal {
            return Vec::new();
        }
        let queues = self.queue_table();
        let mut holds: Vec<_> =
            queues.reading(&topic.name).filter_map(|it| it.hold_in(self, topic, partition)).collect();

        // A deleted queue has no workers, so it must not stop producers. Its purge ends the hold.
        let deleted = queues.deleted().filter_map(|deleted| deleted.queue.hold_in(self, topic, partition));
        holds.extend(deleted.map(|hold| match hold.bound {
            HoldBound::Yielding => hold,
            _ => QueueHold { bytes_max: u64::MAX, bound: HoldBound::Yielding, ..hold },
        }));

        // No queue has the id 0, so these holds begin at their `start`.
        let bound = HoldBound::Yielding;
        let from =
            |start, bytes_max| QueueHold { queue: 0, name: String::new(), generation: 0, start, bytes_max, bound };
        if let Some(bytes_max) = overdue_bytes_max(self, topic) {
            holds.extend(self.keepers_of(topic).map(|keeper| from(keeper.start_in(partition), bytes_max)));
        }
        if topic.live_mirror().is_some_and(|mirror| mirror.awaits_queues) {
            holds.push(from(None, u64::MAX));
        }
        holds
    }

    /// Returns the holders of `topic` that are no queues.
    pub fn keepers_of<'a>(&'a self, topic: &'a Topic) -> impl Iterator<Item = Keeper> + 'a {
        let queues = self.queue_table();
        let tables = queues.tables().range((topic.id, String::new())..).take_while(|((id, _), _)| *id == topic.id);
        let tables = tables.map(|((_, group), at)| Keeper::Table { group: group.clone(), positions: Arc::clone(at) });
        let has_own_retention =
            ["retention.ms", "retention.bytes"].iter().any(|key| topic.overrides.contains_key(*key));
        tables.chain((!has_own_retention && queues.has_letters_in(&topic.name)).then_some(Keeper::Letters))
    }

    /// Returns the topics whose holds may differ from those under the queues `before`.
    pub fn topics_with_other_holds(&self, before: &QueueTable) -> HashSet<TopicId> {
        let now = &**self.queue_table();
        let (mut ids, mut names) = (HashSet::new(), BTreeSet::new());
        for (one, other) in [(before, now), (now, before)] {
            let living = one.all().filter(|it| !is_same(it, other.with_id(it.id))).map(|queue| &**queue);
            let deleted = one.deleted().filter(|it| !is_same(it, other.deleted_with_id(it.queue.id)));
            for queue in living.chain(deleted.map(|deleted| &deleted.queue)) {
                names.extend(queue.topics.keys().chain(&queue.settings.dead_letter_topic));
                ids.extend(queue.topics.values().map(|own| own.topic));
            }
            ids.extend(changed(one.tables(), other.tables()).map(|(topic, _)| *topic));
        }
        ids.extend(names.into_iter().filter_map(|name| self.topic_named(name)).map(|topic| topic.id));
        ids
    }
}

fn is_same<T>(one: &Arc<T>, other: Option<&Arc<T>>) -> bool {
    other.is_some_and(|other| Arc::ptr_eq(one, other))
}

/// Returns the keys of `one` whose values `other` does not share.
fn changed<'a, K: Ord, V>(one: &'a BTreeMap<K, Arc<V>>, other: &'a BTreeMap<K, Arc<V>>) -> impl Iterator<Item = &'a K> {
    one.iter().filter(|(key, value)| !is_same(value, other.get(*key))).map(|(key, _)| key)
}
