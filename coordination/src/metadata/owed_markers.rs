//! The markers of transactions that have ended while one of their topics was deleted.
//!
//! A closed replica takes no marker, and a transaction must not wait for a deleted topic. So its coordinator stores the
//! marker here, and the controller writes it if the topic comes back. The order of markers matters:
//!
//! 1. A transaction commits while the topic is deleted, and the topic comes back.
//! 2. The same producer aborts its next transaction, and that marker arrives first.
//! 3. The partition would take it for the end of the committed records.
//!
//! So until its owed markers are written, a producer gets neither batches nor other markers into that partition.

use std::collections::BTreeMap;

use flowstone_protocol::internal::metadata_record::Record as Kind;
use flowstone_protocol::internal::{self, OwedMarkersChanged};
use flowstone_protocol::{
    LeaderEpoch, PartitionId, ProducerEpoch, ProducerId, TopicId, TopicPartition, TransactionNumber,
};
use flowstone_storage::injected_bugs::{Bug, is_injected};

use crate::transactions::state::Decision;

/// Maximum number of markers that one producer owes to one partition. At most two of its transactions have records
/// there: one whose marker was under way, and one that began behind that marker. Later ones have only inherited the
/// partition. The rest is for outdated markers of deposed coordinators.
const PER_PRODUCER_MAX: usize = 4;

/// The end of a transaction in one partition of a deleted topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OwedMarker {
    pub partition: PartitionId,
    /// Never begins the next transaction, which has ended or has its own marker by then.
    pub decision: Decision,
    /// Leader epoch of the coordinator that could not write the marker.
    pub coordinator: LeaderEpoch,
}

/// All markers that are owed, to deleted topics and to those that have just come back.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OwedMarkers(BTreeMap<(TopicPartition, ProducerId), Vec<OwedMarker>>);

impl OwedMarker {
    pub fn new(partition: PartitionId, decision: Decision, coordinator: LeaderEpoch) -> Self {
        Self { partition, decision: Decision { begins_next: false, ..decision }, coordinator }
    }

    pub fn show(&self) -> internal::OwedMarker {
        internal::OwedMarker {
            partition: self.partition.get(),
            producer_id: self.decision.producer.get(),
            producer_epoch: self.decision.epoch.get().into(),
            commit: self.decision.commit,
            coordinator_epoch: self.coordinator.get(),
            number: self.decision.number.map_or(0, TransactionNumber::get),
        }
    }

    /// Returns `None` if the producer's epoch is out of range.
    pub fn parse(shown: &internal::OwedMarker) -> Option<Self> {
        let decision = Decision {
            producer: ProducerId::new(shown.producer_id),
            epoch: ProducerEpoch::new(i16::try_from(shown.producer_epoch).ok()?),
            number: TransactionNumber::new(shown.number),
            commit: shown.commit,
            begins_next: false,
        };
        Some(Self::new(PartitionId::new(shown.partition), decision, LeaderEpoch::new(shown.coordinator_epoch)))
    }

    fn key(&self, topic: TopicId) -> (TopicPartition, ProducerId) {
        (TopicPartition::new(topic, self.partition), self.decision.producer)
    }
}

impl OwedMarkers {
    /// Returns whether `producer` must wait before it writes to `tp`.
    pub fn holds_up(&self, tp: TopicPartition, producer: ProducerId) -> bool {
        self.0.contains_key(&(tp, producer)) && !is_injected(Bug::OvertakeOwedMarkers)
    }

    /// Returns whether the marker for `decision` must wait, because its producer owes an earlier one to `tp`.
    pub fn comes_too_early(&self, tp: TopicPartition, decision: Decision) -> bool {
        let next = self.0.get(&(tp, decision.producer)).and_then(|owed| owed.first());
        next.is_some_and(|next| next.decision != Decision { begins_next: false, ..decision })
            && !is_injected(Bug::OvertakeOwedMarkers)
    }

    /// Returns the marker that is next for each producer and partition. They may be written in any order.
    pub fn next(&self) -> impl Iterator<Item = (TopicPartition, OwedMarker)> {
        self.0.iter().filter_map(|((tp, _), markers)| Some((*tp, *markers.first()?)))
    }

    /// Returns whether `marker` still has to be stored.
    pub fn lacks(&self, topic: TopicId, marker: &OwedMarker) -> bool {
        if is_injected(Bug::DropOwedMarkers) {
            return false;
        }
        self.0.get(&marker.key(topic)).is_none_or(|owed| {
            owed.len() < PER_PRODUCER_MAX && owed.iter().all(|known| known.decision != marker.decision)
        })
    }

    pub(super) fn has(&self, topic: TopicId, marker: &OwedMarker) -> bool {
        self.0.get(&marker.key(topic)).is_some_and(|owed| owed.contains(marker))
    }

    /// Applies a record. The error is the name of its malformed field.
    pub(super) fn apply(&mut self, record: &OwedMarkersChanged) -> Result<(), &'static str> {
        let topic = TopicId::from_slice(&record.topic_id).ok_or("topic_id")?;
        for added in &record.added {
            let marker = OwedMarker::parse(added).ok_or("added")?;
            self.0.entry(marker.key(topic)).or_default().push(marker);
        }
        for written in &record.written {
            let marker = OwedMarker::parse(written).ok_or("written")?;
            let Some(owed) = self.0.get_mut(&marker.key(topic)) else { continue };
            owed.retain(|known| *known != marker);
            if owed.is_empty() {
                self.0.remove(&marker.key(topic));
            }
        }
        Ok(())
    }

    pub(super) fn forget_topic(&mut self, topic: TopicId) {
        self.0.retain(|(tp, _), _| tp.topic != topic);
    }

    pub(super) fn checkpoint_records(&self) -> impl Iterator<Item = Kind> {
        self.0.iter().map(|((tp, _), markers)| Kind::OwedMarkersChanged(show_changed(tp.topic, markers, &[])))
    }
}

/// Returns the record that adds markers to those of `topic`, and removes the written ones.
pub fn show_changed(topic: TopicId, added: &[OwedMarker], written: &[OwedMarker]) -> OwedMarkersChanged {
    OwedMarkersChanged {
        topic_id: topic.to_bytes().to_vec().into(),
        added: added.iter().map(OwedMarker::show).collect(),
        written: written.iter().map(OwedMarker::show).collect(),
    }
}
