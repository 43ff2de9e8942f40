//! The memory that the open records of all queues of a broker may take.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

/// Memory of one open record at its leader: in the dispatcher, and in the replica's stored state.
const RECORD_BYTES: usize = 224;

/// Limits the open records of several dispatchers. Clones share the limit.
#[derive(Clone, Debug)]
pub struct OpenBudget {
    records_max: Arc<AtomicUsize>,
    records: Arc<AtomicUsize>,
}

/// One partition's part of a budget. Dropping it frees that part.
#[derive(Debug)]
pub(crate) struct BudgetShare {
    budget: OpenBudget,
    records: usize,
}

impl OpenBudget {
    /// Creates a budget of `bytes_max`.
    pub fn new(bytes_max: usize) -> Self {
        Self { records_max: Arc::new(AtomicUsize::new(bytes_max / RECORD_BYTES)), records: Arc::default() }
    }

    /// Changes the limit. Records above a lower limit stay open.
    pub fn allow(&self, bytes_max: usize) {
        self.records_max.store(bytes_max / RECORD_BYTES, Relaxed);
    }

    /// Returns the limit, rounded down to whole records.
    pub fn bytes_max(&self) -> usize {
        Self::bytes_of(self.records_max.load(Relaxed))
    }

    /// Returns the estimated memory of this many open records.
    pub const fn bytes_of(records: usize) -> usize {
        records * RECORD_BYTES
    }

    /// Returns the estimated memory of all open records. It can exceed the limit, since stored ones are always loaded.
    pub fn used_bytes(&self) -> usize {
        self.records.load(Relaxed) * RECORD_BYTES
    }

    pub(crate) fn share(&self) -> BudgetShare {
        BudgetShare { budget: self.clone(), records: 0 }
    }
}

impl BudgetShare {
    /// Returns whether the budget would hold if this part had `records`.
    pub(crate) fn allows(&self, records: usize) -> bool {
        self.budget.records.load(Relaxed) - self.records + records <= self.budget.records_max.load(Relaxed)
    }

    pub(crate) fn set(&mut self, records: usize) {
        if records != self.records {
            // The sum wraps too, so this also subtracts.
            self.budget.records.fetch_add(records.wrapping_sub(self.records), Relaxed);
            self.records = records;
        }
    }
}

impl Drop for BudgetShare {
    fn drop(&mut self) {
        self.set(0);
    }
}
