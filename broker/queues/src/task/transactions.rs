//! Finds out what has become of the jobs that were accepted in transactions.
//!
//! Each replica applies a marker to the stored state by itself. The dispatcher only has to learn the result.

use std::sync::Arc;
use std::time::Duration;

use flowstone_broker_node::transactions::abort_in_partition::abort_overdue;
use flowstone_queues::{Slot, Transaction};
use tokio::sync::watch;

use super::{Done, Task};

impl Task {
    /// Makes the task run after the partition's next marker.
    pub(super) fn wake_at_marker(&mut self, slot: Slot, mut markers: watch::Receiver<()>) {
        let marked = async move {
            markers.changed().await.expect("the task keeps the partition, which has the sender");
            Done::Marked(slot, markers)
        };
        self.begin(slot.tp, Box::pin(marked));
    }

    /// Aborts a transaction whose accepts have waited for longer than any transaction may be open. A forced recovery
    /// has then lost its marker, or its state at the coordinator.
    pub(super) fn abort_if_lost(
        &mut self,
        slot: Slot,
        Transaction { producer, epoch }: Transaction,
        pending: Duration,
    ) {
        let node = Arc::clone(&self.queues.node);
        if let Some(partition) = self.loaded(slot).filter(|_| pending > node.config.transaction.max_timeout) {
            let abort = async move { Done::Aborted(slot, abort_overdue(&node, &partition, producer, epoch).await) };
            self.begin(slot.tp, Box::pin(abort));
        }
    }
}
