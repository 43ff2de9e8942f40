//! The batches of one partition that no commit may pass, because their transaction has failed or is still open.

use std::collections::{BTreeMap, BTreeSet};

use crate::cluster::failed_transactions::Failures;
use crate::error::{Error, ErrorCode};

/// Maximum number of batches that are only [`Batch::Returned`]. It bounds a program that never commits.
const RETURNED_MAX: usize = 1024;

#[derive(Debug, Default)]
pub(super) struct Unfinished {
    /// Whether transactions commit the partition's offsets. The member's own commits then leave it out.
    pub(super) in_transactions: bool,
    /// The batches that the program has got and not finished, by their end offsets.
    batches: BTreeMap<i64, Batch>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Batch {
    /// A failure with a higher number may have been that of this batch's transaction.
    Returned { after_failure: u64 },
    /// A transaction has consumed the batch, or has failed while the program processed it.
    Owed,
}

impl Batch {
    fn may_have_failed(self, latest_failure: u64) -> bool {
        match self {
            Self::Returned { after_failure } => after_failure < latest_failure,
            Self::Owed => true,
        }
    }
}

impl Unfinished {
    /// Notes that the program gets the batch that ends at `end`.
    pub(super) fn returned(&mut self, end: i64, after_failure: u64) {
        self.batches.entry(end).or_insert(Batch::Returned { after_failure });
        if self.batches.len() > RETURNED_MAX
            && let Some(oldest) = self.batches.first_entry().filter(|oldest| *oldest.get() != Batch::Owed)
        {
            oldest.remove();
        }
    }

    /// Notes that the program gets single records instead of the batch that ends at `end`.
    pub(super) fn taken_back(&mut self, end: i64) {
        self.batches.remove(&end);
    }

    /// Notes that a transaction has consumed the batch that ends at `end`.
    pub(super) fn consumed(&mut self, end: i64) {
        self.batches.insert(end, Batch::Owed);
    }

    /// Notes that the program asks for more after the batch that ends at `end`. With `auto_commit`, that finishes the
    /// batch. Returns false if it blocks the member's commits instead.
    pub(super) fn went_on(&mut self, end: i64, failures: Failures, auto_commit: bool) -> bool {
        let Some(batch) = self.batches.get_mut(&end).filter(|_| !self.in_transactions) else { return true };
        if batch.may_have_failed(failures.latest_unsettled) {
            *batch = Batch::Owed;
            return false;
        }
        if auto_commit {
            self.batches.remove(&end);
        }
        true
    }

    /// Finishes the batches up to `offset`, which the program or its transaction has committed.
    pub(super) fn committed(&mut self, offset: i64) {
        self.batches = self.batches.split_off(&offset.saturating_add(1));
    }

    /// Forgets all batches, because the program has chosen where to go on.
    pub(super) fn sought(&mut self) {
        self.batches.clear();
    }

    pub(super) fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    /// Returns whether a commit of the member itself would pass a failed batch. The program leaves the offsets to the
    /// member then, so it makes up for a failure with any transaction that commits.
    pub(super) fn blocks_member(&self, failures: Failures) -> bool {
        !self.in_transactions && self.batches.values().any(|batch| batch.may_have_failed(failures.latest_unsettled))
    }

    /// Returns whether a transaction that commits `offset` would pass the batch of another one. `own` has the end offsets
    /// of the batches that it has consumed.
    pub(super) fn blocks_transaction(&self, offset: i64, own: &BTreeSet<i64>, failures: Failures) -> bool {
        self.batches.range(..=offset).any(|(end, batch)| !own.contains(end) && batch.may_have_failed(failures.latest))
    }
}

/// Builds the error for a program that goes on after a failed transaction. It is fatal, so that a loop which ignores
/// abortable errors stops.
pub(super) fn skips_batch(topic: &str, partition: i32) -> Error {
    let message = "a transaction of this client has failed during an earlier batch, and going on would skip that batch; \
                   run it again, seek back to the batch, or seek past it to skip it";
    Error::new(ErrorCode::InvalidRequest, message).at(topic, partition)
}
