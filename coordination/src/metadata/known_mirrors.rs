//! What a source stores about the mirrors of its topics, so that erasures reach them and their status names them.
//!
//! A mirror stays known when its topic is deleted: the copier never deletes a copy.

pub mod orders;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use flowstone_protocol::TopicId;
use flowstone_protocol::internal::metadata_record::Record as Kind;
use flowstone_protocol::internal::{ErasureOrdered, KnownMirrorChanged};
use flowstone_protocol::pb::{ErasureProgress, KnownMirror};

use self::orders::Orders;

/// The mirrors that copiers have registered, and what they are ordered to erase.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct KnownMirrors {
    /// By the ids of the copied topic and of the mirror topic.
    mirrors: BTreeMap<TopicId, Arc<BTreeMap<Bytes, KnownMirror>>>,
    orders: Arc<Orders>,
}

impl KnownMirrors {
    /// Maximum number of mirrors of one topic. Further ones are refused.
    pub const PER_TOPIC_MAX: usize = 256;

    /// Returns the mirrors of `topic`. Their partitions are sorted.
    pub fn of(&self, topic: TopicId) -> impl Iterator<Item = &KnownMirror> {
        self.mirrors.get(&topic).into_iter().flat_map(|mirrors| mirrors.values())
    }

    /// Returns all mirrors, each with the id of the topic that it has copied.
    pub fn all(&self) -> impl Iterator<Item = (TopicId, &KnownMirror)> {
        self.mirrors.iter().flat_map(|(topic, mirrors)| mirrors.values().map(|mirror| (*topic, mirror)))
    }

    /// Returns the mirror of `topic` that has the id `mirror_topic` in its own cluster.
    pub fn get(&self, topic: TopicId, mirror_topic: &[u8]) -> Option<&KnownMirror> {
        self.mirrors.get(&topic)?.get(mirror_topic)
    }

    pub fn orders(&self) -> &Orders {
        &self.orders
    }

    /// Returns `report` with only the partitions that it changes; `None` if it changes nothing.
    pub fn news_in(&self, topic: TopicId, mut report: KnownMirror) -> Option<KnownMirror> {
        // Nobody can confirm an order that does not exist yet.
        report.orders_records_to = report.orders_records_to.min(self.orders.last_number());
        report.orders_gone_to = report.orders_gone_to.min(report.orders_records_to);

        let Some(stored) = self.get(topic, &report.mirror_topic_id) else { return Some(report) };
        report.is_promoted |= stored.is_promoted;
        report.has_parted = report.has_parted.or(stored.has_parted);
        if !stored.topic.is_empty() {
            report.topic.clone_from(&stored.topic);
        }

        if tells_of_recovery(&report, stored) {
            report.orders_records_to = 0;
            report.orders_gone_to = 0;
        } else {
            report.orders_records_to = report.orders_records_to.max(stored.orders_records_to);
            report.orders_gone_to = report.orders_gone_to.max(stored.orders_gone_to);
        }
        report.partitions = report.partitions.iter().filter_map(|progress| news_of(*progress, stored)).collect();

        let is_same = report.partitions.is_empty() && summary(&report) == summary(stored);
        (!is_same).then_some(report)
    }

    /// Applies a record. The error is the name of the field that is malformed.
    pub(super) fn apply(&mut self, record: KnownMirrorChanged) -> Result<(), &'static str> {
        let mut new = record.mirror.ok_or("mirror")?;
        let topic = TopicId::from_slice(&new.topic_id).ok_or("topic_id")?;
        let mirrors = Arc::make_mut(self.mirrors.entry(topic).or_default());
        let old = mirrors.remove(&new.mirror_topic_id).unwrap_or_default();

        if record.is_forgotten {
            if mirrors.is_empty() {
                self.forget_topic(topic);
            }
            return Ok(());
        }

        let mut partitions = BTreeMap::new();
        for progress in old.partitions.iter().chain(&new.partitions) {
            partitions.insert(progress.partition, *progress);
        }
        new.partitions = partitions.into_values().collect();

        // A slice would keep the record's whole batch in memory.
        new.topic_id = Bytes::copy_from_slice(&new.topic_id);
        new.mirror_topic_id = Bytes::copy_from_slice(&new.mirror_topic_id);
        mirrors.insert(new.mirror_topic_id.clone(), new);
        Ok(())
    }

    /// Applies a record. The error is the name of the field that is malformed.
    pub(super) fn apply_order(&mut self, record: ErasureOrdered) -> Result<(), &'static str> {
        Arc::make_mut(&mut self.orders).apply(record)
    }

    pub(super) fn forget_topic(&mut self, topic: TopicId) {
        self.mirrors.remove(&topic);
    }

    /// Keeps the mirrors of a topic that is gone for good. Gives its name to those that lack it.
    // STORED(0.4.0): It stored a mirror without the name of its topic.
    pub(super) fn outlive_topic(&mut self, topic: TopicId, name: &str) {
        let Some(mirrors) = self.mirrors.get_mut(&topic) else { return };
        for mirror in Arc::make_mut(mirrors).values_mut().filter(|mirror| mirror.topic.is_empty()) {
            name.clone_into(&mut mirror.topic);
        }
    }

    pub(super) fn checkpoint_records(&self) -> impl Iterator<Item = Kind> {
        let mirrors = self.all().map(|(_, mirror)| show_changed(mirror.clone()));
        mirrors.chain(self.orders.checkpoint_records())
    }
}

/// Returns how far a stored mirror has erased in `partition`.
pub fn progress_in(mirror: &KnownMirror, partition: i32) -> Option<&ErasureProgress> {
    let position = mirror.partitions.binary_search_by_key(&partition, |progress| progress.partition).ok()?;
    mirror.partitions.get(position)
}

/// Returns whether a partition of the mirror was recovered, and so may have lost erasures that it had confirmed.
fn tells_of_recovery(report: &KnownMirror, stored: &KnownMirror) -> bool {
    report.partitions.iter().any(|new| {
        let stored_history = progress_in(stored, new.partition).map_or(0, |old| old.mirror_history);
        new.mirror_history > stored_history
    })
}

/// Returns what is to be stored of a partition's reported progress; `None` if it tells nothing new.
fn news_of(mut new: ErasureProgress, stored: &KnownMirror) -> Option<ErasureProgress> {
    let Some(old) = progress_in(stored, new.partition) else { return Some(new) };
    if new.mirror_history < old.mirror_history {
        return None;
    }

    // A restarted copier knows less than it had reported.
    if new.history == old.history && new.mirror_history == old.mirror_history {
        new.records_to = new.records_to.max(old.records_to);
        new.gone_to = new.gone_to.max(old.gone_to);
    }
    (new != *old).then_some(new)
}

/// Returns the fields of `mirror` whose change is worth a record, apart from its partitions.
fn summary(mirror: &KnownMirror) -> impl PartialEq {
    let names = (&mirror.mirror, &mirror.mirror_topic, &mirror.topic);
    let state = (mirror.repeats, mirror.is_promoted, mirror.has_parted());
    (names, state, mirror.orders_records_to, mirror.orders_gone_to)
}

pub(super) fn show_changed(mirror: KnownMirror) -> Kind {
    Kind::KnownMirrorChanged(KnownMirrorChanged { mirror: Some(mirror), is_forgotten: false })
}

pub(super) fn show_forgotten(mirror: &KnownMirror) -> Kind {
    let mirror = KnownMirror { partitions: Vec::new(), ..mirror.clone() };
    Kind::KnownMirrorChanged(KnownMirrorChanged { mirror: Some(mirror), is_forgotten: true })
}
