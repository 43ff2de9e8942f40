//! Shows other threads how many transactions a partition tracks.

use std::sync::atomic::{AtomicUsize, Ordering};

use super::transactions::Transactions;

/// The numbers of a replica's open and aborted transactions, as far as its log is committed.
#[derive(Debug, Default)]
pub struct TransactionCounts {
    open: AtomicUsize,
    aborted: AtomicUsize,
}

impl TransactionCounts {
    pub fn open(&self) -> usize {
        self.open.load(Ordering::Relaxed)
    }

    pub fn aborted(&self) -> usize {
        self.aborted.load(Ordering::Relaxed)
    }

    pub(super) fn publish(&self, transactions: &Transactions) {
        self.open.store(transactions.open_count(), Ordering::Relaxed);
        self.aborted.store(transactions.aborted_count(), Ordering::Relaxed);
    }
}
