//! The queues' part of the metadata table.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use flowstone_deliveries::{Generation, QueueId};
use flowstone_protocol::Timestamp;
use flowstone_protocol::internal::QueueChanged;
use flowstone_protocol::internal::metadata_record::Record as Kind;

use super::{Queue, QueueTopic, show_configs};
use crate::config::queue::{QueueConfigs, QueueSettings};

/// All queues of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QueueTable {
    queues: BTreeMap<String, Arc<Queue>>,
    /// Settings for names without a queue. Kafka's tools store them before a group has its first member.
    presets: BTreeMap<String, QueueConfigs>,
    generation: Generation,

    // Derived from `queues`.
    names: BTreeMap<QueueId, String>,
    /// The queues that read each topic, by the topic's name.
    readers: BTreeMap<String, BTreeSet<QueueId>>,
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

    /// Returns the queues that read the topic with this name.
    pub fn reading(&self, topic: &str) -> impl Iterator<Item = &Arc<Queue>> + use<'_> {
        self.readers.get(topic).into_iter().flatten().filter_map(|id| self.with_id(*id))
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
        let QueueChanged { id, name, configs, topics: changed, created_at, mirror, removed_topics, copied_at } = record;
        let configs: QueueConfigs = configs.into_iter().map(|config| (config.key, config.value)).collect();
        let settings = QueueSettings::of(&configs).ok_or("configs")?;
        let before = self.named(&name).filter(|queue| queue.id.0 == id);
        let mut topics = before.map(|queue| queue.topics.clone()).unwrap_or_default();
        for name in &removed_topics {
            topics.remove(name);
        }
        for shown in changed {
            let topic = QueueTopic::parse(&shown).ok_or("topic_id")?;
            self.raise(topic.highest_generation());
            topics.insert(shown.name, Arc::new(topic));
        }
        self.remove(&name);
        if id == 0 {
            self.presets.insert(name, configs);
            return Ok(());
        }
        let (id, created_at, mirror) =
            (QueueId(id), Timestamp::new(created_at), Some(mirror).filter(|it| !it.is_empty()));
        let copied_at = Timestamp::new(copied_at);
        let queue = Queue { id, name: name.clone(), configs, settings, topics, created_at, mirror, copied_at };
        for topic in queue.topics.keys() {
            self.readers.entry(topic.clone()).or_default().insert(id);
        }
        self.start_count += queue.start_count();
        self.names.insert(id, name.clone());
        self.queues.insert(name, Arc::new(queue));
        Ok(())
    }

    pub(in crate::metadata) fn remove(&mut self, name: &str) {
        self.presets.remove(name);
        let Some(queue) = self.queues.remove(name) else { return };
        self.names.remove(&queue.id);
        self.start_count -= queue.start_count();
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
        self.all().map(|queue| queue.show(None)).chain(presets).map(Kind::QueueChanged)
    }

    /// Returns the record that stores settings for a name without a queue.
    pub(in crate::metadata) fn show_preset(name: &str, configs: &QueueConfigs) -> QueueChanged {
        QueueChanged { name: name.to_owned(), configs: show_configs(configs), ..QueueChanged::default() }
    }
}
