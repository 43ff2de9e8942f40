//! Caches which open transactions a partition has been added to, so that only the first batch of a transaction has to
//! be checked with the transaction coordinator. If a commit begins the next transaction, its marker is the confirmation.
//!
//! An outdated entry does no harm: the partition refuses batches of a transaction that a marker has already ended.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use flowstone_protocol::{LeaderEpoch, ProducerEpoch, ProducerId, TransactionNumber};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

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

/// Cache of the open transactions that one partition has been added to, as confirmed by their coordinators.
#[derive(Debug, Default)]
pub(crate) struct AddedTransactions {
    /// Each producer's confirmation, with the time at which it was cached. Never locked across an `await`.
    by_producer: Mutex<HashMap<ProducerId, (Confirmation, Instant)>>,
    inserted: Notify,
    marked: watch::Sender<()>,
}

impl AddedTransactions {
    pub(crate) fn get(
        &self,
        producer: ProducerId,
        epoch: ProducerEpoch,
        leader_epoch: LeaderEpoch,
    ) -> Option<Confirmation> {
        let (known, since) = *self.by_producer.lock().get(&producer)?;
        (known.epoch == epoch && known.leader_epoch == leader_epoch && since.elapsed() < ADDED_FOR).then_some(known)
    }

    /// Waits until [`Self::get`] finds a confirmation.
    pub(crate) async fn wait(&self, producer: ProducerId, epoch: ProducerEpoch, leader_epoch: LeaderEpoch) {
        loop {
            let inserted = self.inserted.notified();
            if self.get(producer, epoch, leader_epoch).is_some() {
                return;
            }
            inserted.await;
        }
    }

    pub(crate) fn insert(&self, producer: ProducerId, confirmation: Confirmation) {
        let mut by_producer = self.by_producer.lock();
        if by_producer.len() >= ADDED_MAX {
            by_producer.clear();
        }
        by_producer.insert(producer, (confirmation, Instant::now()));
        drop(by_producer);
        self.inserted.notify_waiters();
    }

    /// Removes a producer's ended transaction from this partition's cache of open transactions. The producer's next
    /// batch is then checked with the transaction coordinator.
    pub(crate) fn remove(&self, producer: ProducerId) {
        self.by_producer.lock().remove(&producer);
    }

    /// Wakes the receivers of [`Self::markers`].
    pub(crate) fn marked(&self) {
        self.marked.send_replace(());
    }

    /// Returns a receiver that changes with each marker that this broker writes into the partition.
    pub(crate) fn markers(&self) -> watch::Receiver<()> {
        self.marked.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn wait_ends_only_with_the_confirmation_of_its_epoch() {
        let (added, producer, leader_epoch) = (AddedTransactions::default(), ProducerId::new(7), LeaderEpoch::new(1));
        let mut wait = std::pin::pin!(added.wait(producer, ProducerEpoch::new(5), leader_epoch));
        for epoch in [4, 5] {
            assert!(wait.as_mut().now_or_never().is_none());
            added.insert(producer, Confirmation { epoch: ProducerEpoch::new(epoch), number: None, leader_epoch });
        }
        assert!(wait.now_or_never().is_some());
    }
}
