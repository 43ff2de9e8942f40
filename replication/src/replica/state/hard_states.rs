//! [`HardStates`]: a replica's last term and vote, and whether they are flushed.

use flowstone_storage::HardState;

use crate::effects::HardStateNumber;

/// Latest hard state (term and vote) of a replica, with two sequence numbers: that of the last hard-state write, and
/// that of the last write known to be flushed.
#[derive(Debug)]
pub(crate) struct HardStates {
    last: HardState,
    written: HardStateNumber,
    flushed: HardStateNumber,
}

impl HardStates {
    /// Creates the tracker of a replica's hard-state writes. `last` is the hard state that was read when the replica
    /// was opened. That state is already durable.
    pub(crate) fn new(last: HardState) -> Self {
        Self { last, written: HardStateNumber::default(), flushed: HardStateNumber::default() }
    }

    pub(crate) fn last(&self) -> HardState {
        self.last
    }

    /// Stores a new hard state. Returns the sequence number of the write, which later identifies the write when its
    /// flush is reported.
    pub(crate) fn put(&mut self, state: HardState) -> HardStateNumber {
        self.last = state;
        self.written = HardStateNumber(self.written.0 + 1);
        self.written
    }

    /// Records that all hard-state writes up to the sequence number `number` are flushed.
    pub(crate) fn flushed_to(&mut self, number: HardStateNumber) {
        self.flushed = self.flushed.max(number);
    }

    pub(crate) fn is_flushed(&self, number: HardStateNumber) -> bool {
        number <= self.flushed
    }

    /// Returns whether the last hard state is flushed.
    pub(crate) fn are_all_flushed(&self) -> bool {
        self.flushed == self.written
    }
}
