//! Builds a changed queue step by step, and checks the result against the cluster's limits.

use std::collections::BTreeMap;
use std::sync::Arc;

use flowstone_basics::levels::gates;
use flowstone_deliveries::{Generation, QueueId, check_copy_order};
use flowstone_protocol::internal::{self, ConfigValue, QueueRequest};
use flowstone_protocol::{ControlFormat, Error, ErrorCode, Offset, PartitionId, Timestamp, TopicPartition};

use super::dead_letters;
use crate::config::queue::{self, QueueConfigs, QueueSettings};
use crate::metadata::commands::topics::user_topic;
use crate::metadata::commands::{copy_target, unknown_partition, unknown_topic_id};
use crate::metadata::queues::{QUEUES_MAX, QUEUES_PER_TOPIC_MAX, Queue, QueueStart, QueueTopic, STARTS_MAX};
use crate::metadata::table::{MetadataTable, Topic};

/// A queue that is being changed.
pub(super) struct Draft<'a> {
    table: &'a MetadataTable,
    queue: Queue,
    /// The generation of all new starts. It follows the clock, so that it is also above generations that a recovery or
    /// a restore of the metadata has lost.
    generation: Generation,
}

impl<'a> Draft<'a> {
    pub(super) fn of(table: &'a MetadataTable, queue: &Queue, now: Timestamp) -> Self {
        let generation = Generation((table.queue_generation().0 + 1).max(now.get().max(0).unsigned_abs()));
        Self { table, queue: queue.clone(), generation }
    }

    /// Begins with the settings that are stored for `name`, and without an id.
    pub(super) fn preset(table: &'a MetadataTable, name: &str, now: Timestamp) -> Result<Self, Error> {
        let configs = table.queue_table().configs(name).cloned().unwrap_or_default();
        let (name, settings, topics) = (name.to_owned(), resolve(&configs)?, BTreeMap::new());
        let queue = Queue {
            id: QueueId(0),
            name,
            configs,
            settings,
            topics,
            created_at: now,
            mirror: None,
            copied_at: Timestamp::new(0),
            former_names: Vec::new(),
        };
        Ok(Self::of(table, &queue, now))
    }

    /// Begins a new queue with the settings that are stored for `name`.
    pub(super) fn create(table: &'a MetadataTable, name: &str, id: QueueId, now: Timestamp) -> Result<Self, Error> {
        let queues = table.queue_table();
        if id.0 == 0 || queues.with_id(id).is_some() || queues.deleted_with_id(id).is_some() {
            return Err(invalid("`request_id` was already used for another queue; use a new random id for each one"));
        }
        let mut draft = Self::preset(table, name, now)?;
        draft.queue.id = id;
        Ok(draft)
    }

    /// Makes the next [`Self::configure`] begin with the defaults.
    pub(super) fn forget_settings(&mut self) {
        self.queue.configs.clear();
    }

    pub(super) fn configure(&mut self, set: &[ConfigValue], unset: &[String]) -> Result<(), Error> {
        let mut given = QueueConfigs::new();
        for ConfigValue { key, value } in set {
            if given.insert(key.clone(), queue::canonical_value(key, value)?).is_some() || unset.contains(key) {
                let text = format!("config `{key}` is given twice; set it once, or unset it");
                return Err(Error::new(ErrorCode::InvalidConfig, text));
            }
        }
        // Kafka's tools replace all settings by unsetting each stored key.
        for key in unset.iter().filter(|key| *key != queue::LETTER_WRITER) {
            self.queue.configs.remove(queue::known_key(key)?.name);
        }
        self.queue.configs.extend(given);
        self.queue.settings = resolve(&self.queue.configs)?;
        Ok(())
    }

    /// Lets the letters in a newly named dead-letter topic have their records, unless the user has decided that. A letter
    /// without its record is lost once retention has deleted the original.
    pub(super) fn copy_dead_records(&mut self, request: &QueueRequest) -> Result<(), Error> {
        let key = queue::COPIES_DEAD_RECORDS;
        let names_topic =
            request.set.iter().any(|it| it.key == queue::DEAD_LETTER_TOPIC && !it.value.trim().is_empty());
        if !names_topic || self.queue.configs.contains_key(key) || request.unset.iter().any(|unset| unset == key) {
            return Ok(());
        }
        self.configure(&[ConfigValue { key: key.to_owned(), value: "true".to_owned() }], &[])
    }

    /// Stores who answers for the dead letters, if `request` has set or removed their topic. Other changes leave that,
    /// so that an administrator who pauses the queue does not lend it any rights.
    pub(super) fn note_letter_writer(&mut self, request: &QueueRequest) {
        let has_topic = self.queue.settings.dead_letter_topic.is_some();
        if has_topic && request.set.iter().all(|config| config.key != queue::DEAD_LETTER_TOPIC) {
            return;
        }
        self.queue.configs.remove(queue::LETTER_WRITER);
        if has_topic && !request.letter_writer.is_empty() && self.stores_rights() {
            self.queue.configs.insert(queue::LETTER_WRITER.to_owned(), request.letter_writer.clone());
        }
    }

    fn stores_rights(&self) -> bool {
        gates::KEPT_WORK.is_open_at(self.table.feature_level())
    }

    /// Gives a new queue the cluster's defaults for the keys that it lacks. A queue that reads the default
    /// dead-letter topic does not get that one.
    pub(super) fn inherit(&mut self) -> Result<(), Error> {
        let has_own_topic = self.queue.configs.contains_key(queue::DEAD_LETTER_TOPIC);
        for (key, value) in self.table.config().queue_defaults() {
            self.queue.configs.entry(key).or_insert(value);
        }
        let (key, value) = queue::OF_SUBSCRIPTION;
        self.queue.configs.entry(key.to_owned()).or_insert_with(|| value.to_owned());
        self.queue.settings = resolve(&self.queue.configs)?;
        let reads_letters = self.queue.settings.dead_letter_topic.as_deref().is_some_and(|it| self.queue.reads(it));
        if reads_letters && !has_own_topic {
            self.configure(&[], &[queue::DEAD_LETTER_TOPIC.to_owned()])?;
        }
        Ok(())
    }

    pub(super) fn remove_topics(&mut self, names: &[String], added: &[internal::QueueTopic]) -> Result<(), Error> {
        for name in names {
            if self.queue.topics.remove(name).is_some() && added.iter().any(|topic| topic.name == *name) {
                return Err(invalid(format!("topic `{name}` is both added and removed; do one of them, or seek")));
            }
        }
        Ok(())
    }

    /// Adds a topic, unless the queue reads it.
    pub(super) fn add(&mut self, wanted: &internal::QueueTopic) -> Result<(), Error> {
        if self.queue.topics.contains_key(&wanted.name) {
            return Ok(());
        }
        let (topic, starts) = self.parse(wanted)?;
        let refuse =
            |why: String| Err(invalid(format!("topic `{}` {why}", topic.name)).with_topic(topic.name.as_str()));
        if topic.live_mirror().is_some() && topic.control_format == ControlFormat::WithOffset {
            let why = "is a mirror topic without dense offsets, where a queue would use up offsets; promote it first";
            return refuse(why.to_owned());
        }
        let others = self.table.queue_table().reading(&topic.name).filter(|other| other.name != self.queue.name);
        if others.count() >= QUEUES_PER_TOPIC_MAX {
            return refuse(format!("has {QUEUES_PER_TOPIC_MAX} queues, which is the limit; delete one of them"));
        }
        let may_stop_producers = wanted.may_stop_producers && self.stores_rights();
        let added = QueueTopic {
            topic: topic.id,
            generation: self.generation,
            starts,
            may_stop_producers,
            copied_to: Vec::new(),
        };
        self.queue.topics.insert(topic.name.clone(), Arc::new(added));
        Ok(())
    }

    /// Gives partitions new starts. A partition keeps a start at the same offset whose generation is above `known`.
    pub(super) fn seek(&mut self, wanted: &internal::QueueTopic, known: u64) -> Result<(), Error> {
        let (topic, starts) = self.parse(wanted)?;
        let Some(own) = self.queue.topics.get_mut(&topic.name) else {
            let text = format!("the queue does not read topic `{}`; add it with `flowstone queue alter`", topic.name);
            return Err(invalid(text).with_topic(topic.name.as_str()));
        };
        let mut moved = own.carried_to(topic);
        for (partition, start) in starts {
            let old = moved.starts.get(&partition);
            if !old.is_some_and(|old| old.offset == start.offset && old.generation.0 > known) {
                moved.starts.insert(partition, start);
                // Who seeks asks for all jobs from there on.
                if let Some(copied_to) = moved.copied_to.get_mut(partition.get() as usize) {
                    *copied_to = Offset::ZERO;
                }
            }
        }
        *own = Arc::new(moved);
        Ok(())
    }

    /// Checks the queue as a whole, and returns it.
    pub(super) fn finish(self) -> Result<Queue, Error> {
        let (queue, all) = (self.queue, self.table.queue_table());
        let before = all.named(&queue.name);
        let is_stored = queue.id.0 != 0 || !queue.configs.is_empty();
        // A return passes the limits. The same limits on deleted queues keep that finite.
        let is_limited = all.deleted_with_id(queue.id).is_none();
        if is_limited && is_stored && all.configs(&queue.name).is_none() && all.name_count() >= QUEUES_MAX {
            return Err(invalid(format!("the cluster has {QUEUES_MAX} queues, which is the limit; delete some")));
        }
        let starts_before = before.map_or(0, |old| old.start_count());
        if is_limited
            && queue.start_count() > starts_before
            && all.start_count() - starts_before + queue.start_count() > STARTS_MAX
        {
            return Err(invalid(format!(
                "the cluster's queues would store more than {STARTS_MAX} start offsets, which is the limit; delete \
                 queues, or let them begin with `{}=earliest`, which stores none",
                queue::STARTS_AT
            )));
        }
        let fixed = before.filter(|old| old.id == queue.id && !old.topics.is_empty());
        if fixed.is_some_and(|old| old.settings.is_ordered != queue.settings.is_ordered) {
            let text = format!(
                "`{}` cannot change while the queue has a topic, because only an ordered queue stores the keys of its \
                 open records; create another queue",
                queue::ORDER
            );
            return Err(Error::new(ErrorCode::InvalidConfig, text));
        }
        dead_letters::check(self.table, &queue)?;
        Ok(queue)
    }

    /// Returns the topic that `wanted` names, and its starts with the new generation.
    fn parse(&self, wanted: &internal::QueueTopic) -> Result<(&'a Topic, BTreeMap<PartitionId, QueueStart>), Error> {
        let topic: &Topic = user_topic(self.table, &wanted.name)?;
        let QueueTopic { topic: id, mut starts, .. } =
            QueueTopic::parse(wanted).ok_or_else(|| invalid("a topic's id must have 16 bytes"))?;
        if id != topic.id {
            return Err(unknown_topic_id(id).with_topic(topic.name.as_str()));
        }
        for (partition, start) in &mut starts {
            topic.partition(*partition).ok_or_else(|| unknown_partition(topic, partition.get()))?;
            start.generation = self.generation;
        }
        Ok((topic, starts))
    }
}

/// Returns the queue that a copier's request leaves. Only partitions whose offsets have changed get a new start.
/// An exact copy gives starts only to new topics, because its progress goes into the partitions.
pub(super) fn copied(table: &MetadataTable, request: &QueueRequest, now: Timestamp) -> Result<Queue, Error> {
    let mut draft = Draft::preset(table, &request.name, now)?;
    let is_exact = !request.mirror.is_empty();
    let mut mirrors = Vec::from_iter(is_exact.then(|| request.mirror.clone()));
    for wanted in &request.topics {
        let first = TopicPartition { topic: draft.parse(wanted)?.0.id, partition: PartitionId::new(0) };
        mirrors.extend(copy_target(table, first)?.live_mirror().map(|mirror| mirror.name.clone()));
    }
    mirrors.dedup();
    let Ok([mirror]) = <[String; 1]>::try_from(mirrors) else {
        return Err(invalid("a copied queue needs offsets, and all its topics must belong to one mirror"));
    };
    let existing = table.queue(&request.name);
    if let Some(own) = existing.filter(|queue| !queue.yields_to(table, &mirror)) {
        return Ok(Queue::clone(own));
    }
    let is_mirrored = |topic: &Arc<Topic>| topic.live_mirror().is_some_and(|it| it.name == mirror);
    if request.topics.is_empty() && existing.and_then(|it| it.topics_in(table).map(is_mirrored).max()) == Some(false) {
        return Err(Error::new(
            ErrorCode::NotAMirror,
            "all topics of the queue were promoted, so it is not copied any more",
        ));
    }
    draft.forget_settings();
    draft.configure(&request.set, &[])?;
    // With another order, the source has a new queue under the old name.
    draft = match existing.filter(|old| old.settings.is_ordered == draft.queue.settings.is_ordered) {
        Some(old) => Draft::of(table, old, now),
        None => Draft::create(table, &request.name, QueueId(request.id), now)?,
    };
    draft.forget_settings();
    draft.configure(&request.set, &[])?;
    // A promoted topic is this cluster's own.
    for name in request.remove_topics.iter().filter(|name| table.topic_named(name).is_none_or(is_mirrored)) {
        draft.queue.topics.remove(name);
    }
    draft.queue.mirror = Some(mirror);
    for wanted in &request.topics {
        draft.add(wanted)?;
        if !is_exact {
            draft.seek(wanted, 0)?;
        }
    }
    if is_exact && existing.is_none_or(|old| **old != draft.queue) {
        existing.map_or(Ok(()), |old| check_copy_order(old.copied_at.get(), request.read_at, now))?;
        draft.queue.copied_at = Timestamp::new(request.read_at);
    }
    draft.finish()
}

fn resolve(configs: &QueueConfigs) -> Result<QueueSettings, Error> {
    let malformed = || Error::new(ErrorCode::Internal, "a checked setting of a queue is malformed; report this bug");
    QueueSettings::of(configs).ok_or_else(malformed)
}

fn invalid(text: impl Into<String>) -> Error {
    Error::new(ErrorCode::InvalidRequest, text)
}
