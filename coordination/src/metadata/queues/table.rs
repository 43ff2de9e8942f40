//! The queues' part of the metadata table.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use flowstone_deliveries::{Generation, QueueId};
use flowstone_protocol::internal::metadata_record::Record as Kind;
use flowstone_protocol::internal::{QueueChanged, QueueKept, TableHeld, TablePosition};
use flowstone_protocol::{Offset, PartitionId, Timestamp, TopicId};

use super::{Queue, QueueTopic, show_configs};
use crate::config::queue::{QueueConfigs, QueueSettings};
use crate::metadata::deletion::Deletion;

/// The next offset that a table will read in each partition of its topic.
pub type Positions = BTreeMap<PartitionId, Offset>;

/// A deleted queue that can still come back. Its topics' partitions keep its progress and its jobs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeletedQueue {
    pub queue: Queue,
    pub deletion: Deletion,
}

impl DeletedQueue {
    pub(in crate::metadata) fn show(&self) -> Kind {
        Kind::QueueKept(QueueKept { queue: Some(self.queue.show(None)), deletion: Some(self.deletion.show()) })
    }
}

/// All queues of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QueueTable {
    queues: BTreeMap<String, Arc<Queue>>,
    /// Settings for names without a queue. Kafka's tools store them before a group has its first member.
    presets: BTreeMap<String, QueueConfigs>,
    deleted: BTreeMap<QueueId, Arc<DeletedQueue>>,
    generation: Generation,
    /// What tables hold, by their topic and the group of their writers. The groups' coordinators keep this up to date.
    tables: BTreeMap<(TopicId, String), Arc<Positions>>,

    // Derived from `queues`.
    names: BTreeMap<QueueId, String>,
    /// The queues that read each topic, by the topic's name.
    readers: BTreeMap<String, BTreeSet<QueueId>>,
    /// The number of queues with each dead-letter topic.
    letter_topics: BTreeMap<String, usize>,
    start_count: usize,
}

impl QueueTable {
    pub fn named(&self, name: &str) -> Option<&Arc<Queue>> {
        self.queues.get(name)
    }

    pub fn with_id(&self, id: QueueId) -> Option<&Arc<Queue>> {
        self.queues.get(self.names.get(&id)?)
    }

    /// Returns all queues, sorted by name.
    pub fn all(&self) -> impl Iterator<Item = &Arc<Queue>> {
        self.queues.values()
    }

    /// Returns the deleted queues that can still come back, sorted by id.
    pub fn deleted(&self) -> impl Iterator<Item = &Arc<DeletedQueue>> {
        self.deleted.values()
    }

    pub fn deleted_with_id(&self, id: QueueId) -> Option<&Arc<DeletedQueue>> {
        self.deleted.get(&id)
    }

    /// Returns the deleted queues that had this name. The last that was deleted comes first.
    pub fn deleted_named(&self, name: &str) -> Vec<Arc<DeletedQueue>> {
        let mut named: Vec<_> = self.deleted().filter(|deleted| deleted.queue.name == name).cloned().collect();
        named.sort_by_key(|deleted| Reverse(deleted.deletion.at));
        named
    }

    /// Returns the queues that read the topic with this name.
    pub fn reading(&self, topic: &str) -> impl Iterator<Item = &Arc<Queue>> + use<'_> {
        self.readers.get(topic).into_iter().flatten().filter_map(|id| self.with_id(*id))
    }

    /// Returns the names of the living queues' dead-letter topics.
    pub fn letter_topics(&self) -> impl Iterator<Item = &String> {
        self.letter_topics.keys()
    }

    /// Returns whether a living or a deleted queue has its dead letters in the topic with this name.
    pub(super) fn has_letters_in(&self, topic: &str) -> bool {
        self.letter_topics.contains_key(topic)
            || self.deleted().any(|deleted| deleted.queue.settings.dead_letter_topic.as_deref() == Some(topic))
    }

    /// Returns the positions of all tables, by their topic and the group of their writers.
    pub fn tables(&self) -> &BTreeMap<(TopicId, String), Arc<Positions>> {
        &self.tables
    }

    /// Applies a record, as [`Self::change`] does.
    pub(in crate::metadata) fn hold_for_table(&mut self, record: TableHeld) -> Result<(), &'static str> {
        let key = (TopicId::from_slice(&record.topic_id).ok_or("topic_id")?, record.group);
        let positions = record.positions.iter().map(|it| (PartitionId::new(it.partition), Offset::new(it.offset)));
        match Positions::from_iter(positions) {
            positions if positions.is_empty() => self.tables.remove(&key),
            positions => self.tables.insert(key, Arc::new(positions)),
        };
        Ok(())
    }

    /// Returns the record that stores a table's positions.
    pub fn show_table(topic: TopicId, group: &str, positions: &Positions) -> TableHeld {
        TableHeld {
            group: group.to_owned(),
            topic_id: topic.to_bytes().to_vec().into(),
            positions: positions
                .iter()
                .map(|(at, offset)| TablePosition { partition: at.get(), offset: offset.get() })
                .collect(),
        }
    }

    /// Returns the keys that are set for `name`, also if it has no queue yet.
    pub fn configs(&self, name: &str) -> Option<&QueueConfigs> {
        self.named(name).map(|queue| &queue.configs).or_else(|| self.presets.get(name))
    }

    /// Returns the names that have settings and no queue, with these settings.
    pub fn presets(&self) -> impl Iterator<Item = (&str, &QueueConfigs)> {
        self.presets.iter().map(|(name, configs)| (name.as_str(), configs))
    }

    /// Returns the highest generation that any queue has had.
    pub fn generation(&self) -> Generation {
        self.generation
    }

    /// Returns the number of names that have a queue or settings.
    pub fn name_count(&self) -> usize {
        self.queues.len() + self.presets.len()
    }

    pub(in crate::metadata) fn start_count(&self) -> usize {
        self.start_count
    }

    pub(in crate::metadata) fn raise(&mut self, generation: Generation) {
        self.generation = self.generation.max(generation);
    }

    /// Applies a record. The error is the name of its malformed field.
    pub(in crate::metadata) fn change(&mut self, record: QueueChanged) -> Result<(), &'static str> {
        let before = self.named(&record.name).filter(|queue| queue.id.0 == record.id);
        let topics_before = before.map(|queue| queue.topics.clone()).unwrap_or_default();
        let queue = self.parse(record, topics_before)?;
        self.remove(&queue.name);
        if queue.id.0 == 0 {
            self.presets.insert(queue.name, queue.configs);
            return Ok(());
        }
        // A deleted queue comes back by such a record.
        self.deleted.remove(&queue.id);
        for topic in queue.topics.keys() {
            self.readers.entry(topic.clone()).or_default().insert(queue.id);
        }
        if let Some(topic) = &queue.settings.dead_letter_topic {
            *self.letter_topics.entry(topic.clone()).or_default() += 1;
        }
        self.start_count += queue.start_count();
        self.names.insert(queue.id, queue.name.clone());
        self.queues.insert(queue.name.clone(), Arc::new(queue));
        Ok(())
    }

    /// Applies a record, as [`Self::change`] does.
    pub(in crate::metadata) fn keep(&mut self, record: QueueKept) -> Result<(), &'static str> {
        let queue = self.parse(record.queue.ok_or("queue")?, BTreeMap::new())?;
        let deletion = Deletion::parse(record.deletion.ok_or("deletion")?);
        self.deleted.insert(queue.id, Arc::new(DeletedQueue { queue, deletion }));
        Ok(())
    }

    pub(in crate::metadata) fn purge(&mut self, id: QueueId) {
        self.deleted.remove(&id);
    }

    /// Returns the queue that `record` makes of one with these `topics`, and notes its generations.
    fn parse(
        &mut self,
        record: QueueChanged,
        mut topics: BTreeMap<String, Arc<QueueTopic>>,
    ) -> Result<Queue, &'static str> {
        let configs: QueueConfigs = record.configs.into_iter().map(|config| (config.key, config.value)).collect();
        let settings = QueueSettings::of(&configs).ok_or("configs")?;
        for name in &record.removed_topics {
            topics.remove(name);
        }
        for shown in record.topics {
            let topic = QueueTopic::parse(&shown).ok_or("topic_id")?;
            self.raise(topic.highest_generation());
            topics.insert(shown.name, Arc::new(topic));
        }
        Ok(Queue {
            id: QueueId(record.id),
            name: record.name,
            configs,
            settings,
            topics,
            created_at: Timestamp::new(record.created_at),
            mirror: Some(record.mirror).filter(|mirror| !mirror.is_empty()),
            copied_at: Timestamp::new(record.copied_at),
            former_names: record.former_names,
        })
    }

    pub(in crate::metadata) fn remove(&mut self, name: &str) {
        self.presets.remove(name);
        let Some(queue) = self.queues.remove(name) else { return };
        self.names.remove(&queue.id);
        self.start_count -= queue.start_count();
        if let Some(topic) = &queue.settings.dead_letter_topic
            && let Some(count) = self.letter_topics.get_mut(topic)
        {
            *count -= 1;
            if *count == 0 {
                self.letter_topics.remove(topic);
            }
        }
        for topic in queue.topics.keys() {
            let Some(readers) = self.readers.get_mut(topic) else { continue };
            readers.remove(&queue.id);
            if readers.is_empty() {
                self.readers.remove(topic);
            }
        }
    }

    /// Returns the records that rebuild this state, except for the highest generation.
    pub(in crate::metadata) fn checkpoint_records(&self) -> impl Iterator<Item = Kind> {
        let presets = self.presets().map(|(name, configs)| Self::show_preset(name, configs));
        let deleted = self.deleted().map(|deleted| deleted.show());
        let tables =
            self.tables.iter().map(|((topic, group), at)| Kind::TableHeld(Self::show_table(*topic, group, at)));
        self.all().map(|queue| queue.show(None)).chain(presets).map(Kind::QueueChanged).chain(deleted).chain(tables)
    }

    /// Returns the record that stores settings for a name without a queue.
    pub(in crate::metadata) fn show_preset(name: &str, configs: &QueueConfigs) -> QueueChanged {
        QueueChanged { name: name.to_owned(), configs: show_configs(configs), ..QueueChanged::default() }
    }
}
