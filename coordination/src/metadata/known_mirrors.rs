//! What a source stores about the mirrors of its topics, so that the status of an erasure can name them.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use flowstone_protocol::TopicId;
use flowstone_protocol::internal::KnownMirrorChanged;
use flowstone_protocol::internal::metadata_record::Record as Kind;
use flowstone_protocol::pb::{ErasureProgress, KnownMirror};

/// The mirrors that copiers have registered, by the ids of the copied topic and of the mirror topic.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct KnownMirrors(BTreeMap<TopicId, Arc<BTreeMap<Bytes, KnownMirror>>>);

impl KnownMirrors {
    /// Maximum number of mirrors of one topic. Further ones are refused.
    pub const PER_TOPIC_MAX: usize = 256;

    /// Returns the mirrors of `topic`. Their partitions are sorted.
    pub fn of(&self, topic: TopicId) -> impl Iterator<Item = &KnownMirror> {
        self.0.get(&topic).into_iter().flat_map(|mirrors| mirrors.values())
    }

    /// Returns `report` with only the partitions that it changes; `None` if it changes nothing.
    pub fn news_in(&self, topic: TopicId, mut report: KnownMirror) -> Option<KnownMirror> {
        let Some(old) = self.0.get(&topic).and_then(|it| it.get(&report.mirror_topic_id)) else { return Some(report) };
        report.is_promoted |= old.is_promoted;
        report.partitions.retain_mut(|new| {
            let Some(old) = progress_in(old, new.partition) else { return true };
            // A restarted copier knows less than it had reported.
            if (new.history, new.mirror_history) == (old.history, old.mirror_history) {
                (new.records_to, new.gone_to) = (new.records_to.max(old.records_to), new.gone_to.max(old.gone_to));
            }
            *new != *old && new.mirror_history >= old.mirror_history
        });
        let is_same =
            (&report.mirror, report.repeats, report.is_promoted) == (&old.mirror, old.repeats, old.is_promoted);
        (!is_same || !report.partitions.is_empty()).then_some(report)
    }

    /// Applies a record. The error is the name of the field that is malformed.
    pub(super) fn apply(&mut self, record: KnownMirrorChanged) -> Result<(), &'static str> {
        let mut new = record.mirror.ok_or("mirror")?;
        let topic = TopicId::from_slice(&new.topic_id).ok_or("topic_id")?;
        let mirrors = Arc::make_mut(self.0.entry(topic).or_default());
        let old = mirrors.remove(&new.mirror_topic_id).unwrap_or_default();
        if !record.is_forgotten {
            let mut partitions = BTreeMap::new();
            partitions.extend(old.partitions.iter().chain(&new.partitions).map(|it| (it.partition, *it)));
            new.partitions = partitions.into_values().collect();
            // A slice would keep the record's whole batch in memory.
            new.topic_id = Bytes::copy_from_slice(&new.topic_id);
            new.mirror_topic_id = Bytes::copy_from_slice(&new.mirror_topic_id);
            mirrors.insert(new.mirror_topic_id.clone(), new);
        } else if mirrors.is_empty() {
            self.forget_topic(topic);
        }
        Ok(())
    }

    pub(super) fn forget_topic(&mut self, topic: TopicId) {
        self.0.remove(&topic);
    }

    pub(super) fn checkpoint_records(&self) -> impl Iterator<Item = Kind> {
        self.0.values().flat_map(|mirrors| mirrors.values()).map(|mirror| show_changed(mirror.clone()))
    }
}

/// Returns how far a stored mirror has erased in `partition`.
pub fn progress_in(mirror: &KnownMirror, partition: i32) -> Option<&ErasureProgress> {
    mirror.partitions.binary_search_by_key(&partition, |it| it.partition).ok().map(|at| &mirror.partitions[at])
}

pub(super) fn show_changed(mirror: KnownMirror) -> Kind {
    Kind::KnownMirrorChanged(KnownMirrorChanged { mirror: Some(mirror), is_forgotten: false })
}

pub(super) fn show_forgotten(mirror: &KnownMirror) -> Kind {
    let mirror = KnownMirror { partitions: Vec::new(), ..mirror.clone() };
    Kind::KnownMirrorChanged(KnownMirrorChanged { mirror: Some(mirror), is_forgotten: true })
}
