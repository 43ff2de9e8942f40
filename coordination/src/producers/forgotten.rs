//! Remembers the producers whose full state a partition has removed. A late batch from such a producer can then get a
//! different error than a batch from a producer that the partition has never seen.

use std::collections::{BTreeMap, HashMap};

use flowstone_protocol::{ProducerEpoch, ProducerId};

use super::producer::{Continuation, Producer};

/// Maximum number of producers that a partition still remembers after removing their full state. Beyond this limit, the
/// earliest removed producers are forgotten completely.
const FORGOTTEN_MAX: usize = 10_000;

/// What a partition still remembers about a producer after it has removed that producer's full state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RemovedProducer {
    pub(super) epoch: ProducerEpoch,
    /// Whether the producer had not written any batch in its latest epoch when its state was removed. If so, the
    /// partition still accepts a batch from it that starts at sequence number 0.
    pub(super) is_unused: bool,
    /// The producer's last transaction number and next sequence number. With these, the producer can resume in the same
    /// epoch. Set only under Kafka's transaction protocol version 1.
    pub(super) continuation: Option<Continuation>,
}

impl RemovedProducer {
    pub(super) fn of(producer: &Producer) -> Self {
        let continuation = producer.ended_number().map(|ended| Continuation { ended, next: producer.next_sequence() });
        Self { epoch: producer.epoch, is_unused: producer.batches.is_empty(), continuation }
    }
}

/// Short summaries of the producers whose full state a partition has removed most recently.
#[derive(Clone, Debug, Default)]
pub(super) struct Forgotten(
    /// `None` until a producer is removed.
    Option<Box<Removed>>,
);

#[derive(Clone, Debug, Default)]
struct Removed {
    rests: HashMap<ProducerId, (u64, RemovedProducer)>,
    /// Producer ids, in the order in which the partition removed the producers' state.
    order: BTreeMap<u64, ProducerId>,
    next: u64,
}

impl PartialEq for Forgotten {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for Forgotten {}

impl Forgotten {
    pub(super) fn get(&self, id: ProducerId) -> Option<RemovedProducer> {
        self.0.as_ref()?.rests.get(&id).map(|(_, rest)| *rest)
    }

    /// Rebuilds the state of a removed producer, so that the producer can continue writing. Uses the few fields that
    /// the partition kept at the removal. Returns `None` if the partition no longer has these fields, or if the
    /// producer does not use Kafka's transaction protocol version 1.
    pub(super) fn resumed(&self, id: ProducerId) -> Option<Producer> {
        let RemovedProducer { epoch, continuation, .. } = self.get(id).filter(|rest| rest.continuation.is_some())?;
        Some(Producer { epoch, transactional: true, continuation, ..Producer::unknown() })
    }

    pub(super) fn push(&mut self, id: ProducerId, rest: RemovedProducer) {
        self.remove(id);
        let removed = self.0.get_or_insert_default();
        removed.rests.insert(id, (removed.next, rest));
        removed.order.insert(removed.next, id);
        removed.next += 1;
        if removed.order.len() > FORGOTTEN_MAX
            && let Some((_, oldest)) = removed.order.pop_first()
        {
            removed.rests.remove(&oldest);
        }
    }

    /// Deletes a producer from this list of producers whose state was removed. Called when the producer writes again.
    pub(super) fn remove(&mut self, id: ProducerId) {
        if let Some(removed) = &mut self.0
            && let Some((order, _)) = removed.rests.remove(&id)
        {
            removed.order.remove(&order);
        }
    }

    /// Returns the producers in the order in which their state was removed.
    pub(super) fn iter(&self) -> impl Iterator<Item = (ProducerId, RemovedProducer)> {
        self.0.iter().flat_map(|removed| removed.order.values()).filter_map(|id| Some((*id, self.get(*id)?)))
    }
}
