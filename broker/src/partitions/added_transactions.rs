//! Remembers the open transactions that contain a partition, so that only their first batch waits for the coordinator.
//!
//! An outdated entry does no harm: the partition refuses batches whose epoch or number a marker has ended.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use flowstone_protocol::{LeaderEpoch, ProducerEpoch, ProducerId, TransactionNumber};
use parking_lot::Mutex;

/// Maximum number of remembered producers. At this limit all are removed, and the coordinator is asked again.
const ADDED_MAX: usize = 10_000;
/// Time after which the coordinator is asked again, because the transaction may have ended long ago.
const ADDED_FOR: Duration = Duration::from_secs(60);

/// A coordinator's confirmation that an open transaction contains the partition.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Confirmation {
    pub(crate) epoch: ProducerEpoch,
    pub(crate) number: Option<TransactionNumber>,
    /// Leader epoch of the partition at that time. In a later one, another broker may have written the marker.
    pub(crate) leader_epoch: LeaderEpoch,
}

/// Recent confirmations for one partition, by producer.
#[derive(Debug, Default)]
pub(crate) struct AddedTransactions {
    /// Locked only briefly; no `await` while it is held.
    added: Mutex<HashMap<ProducerId, (Confirmation, Instant)>>,
}

impl AddedTransactions {
    pub(crate) fn get(
        &self,
        producer: ProducerId,
        epoch: ProducerEpoch,
        leader_epoch: LeaderEpoch,
    ) -> Option<Confirmation> {
        let (known, since) = *self.added.lock().get(&producer)?;
        (known.epoch == epoch && known.leader_epoch == leader_epoch && since.elapsed() < ADDED_FOR).then_some(known)
    }

    pub(crate) fn insert(&self, producer: ProducerId, confirmation: Confirmation) {
        let mut added = self.added.lock();
        if added.len() >= ADDED_MAX {
            added.clear();
        }
        added.insert(producer, (confirmation, Instant::now()));
    }

    /// Makes the producer's next batch ask the coordinator, because its transaction has ended.
    pub(crate) fn remove(&self, producer: ProducerId) {
        self.added.lock().remove(&producer);
    }
}
