//! Progress of the transactions that this broker coordinates: how long they have been open, and which partitions still
//! need their marker.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use flowstone_coordination::coordinator::Published;
use flowstone_coordination::transactions::open_times::OpenTimes;
use flowstone_coordination::transactions::pause::Pause;
use flowstone_coordination::transactions::state::TransactionTable;
use flowstone_protocol::{LeaderEpoch, TopicPartition};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::additions::WaitingAdditions;
use super::early_additions::EarlyAdditions;
use crate::partitions::open::OpenPartition;

/// State that the transaction coordinators of a broker keep in memory.
#[derive(Debug, Default)]
pub struct Transactions {
    /// Queued requests to add partitions to transactions. The coordinator of each transaction may be on any broker.
    pub(super) additions: WaitingAdditions,
    pub(super) early: EarlyAdditions,
    /// Wakes the background task that ends transactions, when a transaction coordinated by this broker may need ending.
    pub(super) decided: Notify,
    /// Holds back commit markers while a backup captures the partitions.
    pub pause: Pause,
    /// Maps the transactional id of each transaction being ended to the partitions that still need its marker. Locked
    /// only briefly.
    pub(super) pending: Mutex<HashMap<Arc<str>, BTreeSet<TopicPartition>>>,
    /// Start times of open transactions, for each partition of `__transaction_state` that this broker leads. Each entry
    /// is valid only for the leader epoch stored with it. Take this lock before the lock of the partition's transaction
    /// table.
    open_times: Mutex<HashMap<TopicPartition, (LeaderEpoch, OpenTimes)>>,
}

impl Transactions {
    /// Wakes the background task that commits and aborts transactions, because a transaction may be ready to end.
    pub fn wake(&self) {
        self.decided.notify_one();
    }

    /// Returns the partitions that still need a commit or abort marker for the transactional id `id`. Returns `None` if
    /// this broker is not currently writing markers for that id.
    pub fn pending(&self, id: &str) -> Option<BTreeSet<TopicPartition>> {
        self.pending.lock().get(id).cloned()
    }

    /// Calls `read` with the start times of the open transactions in partition `tp` of `__transaction_state`. Discards
    /// the stored times first if they belong to a leader epoch other than `epoch`.
    pub(crate) fn open_times<R>(
        &self,
        (tp, epoch): (TopicPartition, LeaderEpoch),
        read: impl FnOnce(&mut OpenTimes) -> R,
    ) -> R {
        let mut all = self.open_times.lock();
        let (of, times) = all.entry(tp).or_insert_with(|| (epoch, OpenTimes::default()));
        if *of != epoch {
            (*of, *times) = (epoch, OpenTimes::default());
        }
        read(times)
    }

    /// Discards the stored start times of open transactions for each partition of `__transaction_state` that this
    /// broker no longer leads. `led` lists the partitions that it still leads.
    pub(super) fn retain_open_times(&self, led: &[(Arc<OpenPartition>, Published<TransactionTable>)]) {
        self.open_times.lock().retain(|tp, _| led.iter().any(|(partition, _)| partition.tp == *tp));
    }
}
