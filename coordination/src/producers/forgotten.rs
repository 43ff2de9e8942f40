//! Producers whose state was removed. Their late batches get a different error than batches of producers that were
//! never known.

use std::collections::{BTreeMap, HashMap};

use flowstone_protocol::{ProducerEpoch, ProducerId};

use super::producer::{Continuation, Producer};

/// Maximum number of removed producers that are remembered. Beyond it, the oldest ones are forgotten.
const FORGOTTEN_MAX: usize = 10_000;

/// Remaining state of a removed producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RemovedProducer {
    pub(super) epoch: ProducerEpoch,
    /// Whether the producer has written nothing under this epoch, so that it may still begin it.
    pub(super) is_unused: bool,
    /// Set if the producer numbers its transactions. It may then continue with this epoch.
    pub(super) continuation: Option<Continuation>,
}

impl RemovedProducer {
    pub(super) fn of(producer: &Producer) -> Self {
        let continuation = producer.ended_number().map(|ended| Continuation { ended, next: producer.next_sequence() });
        Self { epoch: producer.epoch, is_unused: producer.batches.is_empty(), continuation }
    }
}

/// The producers whose state was removed last.
#[derive(Clone, Debug, Default)]
pub(super) struct Forgotten {
    rests: HashMap<ProducerId, (u64, RemovedProducer)>,
    /// Producer ids in the order in which they were removed.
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
        self.rests.get(&id).map(|(_, rest)| *rest)
    }

    /// Returns the state with which a removed producer continues; `None` unless it numbers its transactions.
    pub(super) fn resumed(&self, id: ProducerId) -> Option<Producer> {
        let RemovedProducer { epoch, continuation, .. } = self.get(id).filter(|rest| rest.continuation.is_some())?;
        Some(Producer { epoch, transactional: true, continuation, ..Producer::unknown() })
    }

    pub(super) fn push(&mut self, id: ProducerId, rest: RemovedProducer) {
        self.remove(id);
        self.rests.insert(id, (self.next, rest));
        self.order.insert(self.next, id);
        self.next += 1;
        if self.order.len() > FORGOTTEN_MAX
            && let Some((_, oldest)) = self.order.pop_first()
        {
            self.rests.remove(&oldest);
        }
    }

    /// Removes a producer that has written again.
    pub(super) fn remove(&mut self, id: ProducerId) {
        if let Some((order, _)) = self.rests.remove(&id) {
            self.order.remove(&order);
        }
    }

    /// Returns the producers in the order in which their state was removed.
    pub(super) fn iter(&self) -> impl Iterator<Item = (ProducerId, RemovedProducer)> {
        self.order.values().filter_map(|id| Some((*id, self.get(*id)?)))
    }
}
