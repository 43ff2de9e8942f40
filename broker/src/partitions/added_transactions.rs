//! Caches which open transactions a partition has been added to, so that only the first batch of a transaction has to
//! be checked with the transaction coordinator.
//!
//! An outdated entry does no harm: the partition refuses batches of a transaction that a marker has already ended.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use flowstone_protocol::{LeaderEpoch, ProducerEpoch, ProducerId, TransactionNumber};
use parking_lot::Mutex;

/// Maximum number of producers cached per partition. At this limit the cache is cleared, so each producer's next batch
/// is checked with the transaction coordinator again.
const ADDED_MAX: usize = 10_000;
/// How long a coordinator's confirmation of an open transaction is cached. After that, the transaction may have ended,
/// so the coordinator is asked again.
const ADDED_FOR: Duration = Duration::from_secs(60);

/// A transaction coordinator's confirmation that a partition has been added to a producer's open transaction.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Confirmation {
    pub(crate) epoch: ProducerEpoch,
    pub(crate) number: Option<TransactionNumber>,
    /// Leader epoch of the partition when the coordinator confirmed the transaction. The confirmation is void in later
    /// epochs, because another leader may have ended the transaction.
    pub(crate) leader_epoch: LeaderEpoch,
}

type ByProducer = HashMap<ProducerId, (Confirmation, Instant)>;

/// Cache of the open transactions that one partition has been added to, as confirmed by their coordinators.
#[derive(Debug, Default)]
pub(crate) struct AddedTransactions {
    /// Cached confirmations by producer id, each with the time at which it was cached. A confirmation is the
    /// coordinator's answer that the producer's open transaction includes this partition. The lock is never held across
    /// an `await`. `None` until the first transaction.
    added: Mutex<Option<Box<ByProducer>>>,
}

impl AddedTransactions {
    pub(crate) fn get(
        &self,
        producer: ProducerId,
        epoch: ProducerEpoch,
        leader_epoch: LeaderEpoch,
    ) -> Option<Confirmation> {
        let (known, since) = *self.added.lock().as_ref()?.get(&producer)?;
        (known.epoch == epoch && known.leader_epoch == leader_epoch && since.elapsed() < ADDED_FOR).then_some(known)
    }

    pub(crate) fn insert(&self, producer: ProducerId, confirmation: Confirmation) {
        let mut added = self.added.lock();
        let added = added.get_or_insert_default();
        if added.len() >= ADDED_MAX {
            added.clear();
        }
        added.insert(producer, (confirmation, Instant::now()));
    }

    /// Removes a producer's ended transaction from this partition's cache of open transactions. The producer's next
    /// batch is then checked with the transaction coordinator.
    pub(crate) fn remove(&self, producer: ProducerId) {
        if let Some(added) = &mut *self.added.lock() {
            added.remove(&producer);
        }
    }
}
