//! Truncation of a replica's log, when a new leader overwrites entries that the replica has already flushed.
//!
//! The steps of a truncation:
//!
//! 1. The hard state records the index up to which the log is flushed. This index is lowered to below the first entry
//!    to remove, and the hard state is made durable. Without this, the log would be shorter than recorded after a
//!    crash, which would look like data loss.
//! 2. Any running flush of the old entries ends.
//! 3. The log is truncated, and the new entries are appended.
//!
//! The replica holds back all other events until step 3.

use flowstone_protocol::RaftIndex;
use raft::Ready;

use super::hard_states::HardStates;
use crate::effects::HardStateNumber;

/// Progress of truncating a replica's log, when a new leader overwrites entries that were already flushed.
#[derive(Debug)]
pub(crate) enum Truncation {
    /// No truncation is in progress.
    None,
    /// The truncation waits for two things. Any running log flush must end. And the hard state, which records how far
    /// the log is flushed, must durably record an index below the first entry to remove.
    Waiting(Box<WaitingTruncation>),
    /// The log may now be truncated: the next write removes the entry at Raft index `from` and all later entries.
    Due { from: RaftIndex },
}

/// A pending log truncation. Holds a `Ready` of the `raft` crate with the new entries. These entries will overwrite
/// entries that are already flushed.
#[derive(Debug)]
pub(crate) struct WaitingTruncation {
    ready: Ready,
    from: RaftIndex,
    /// Sequence number of the hard-state write that must be durable before the log is truncated. That write records
    /// that the log is flushed only up to an index below `from`.
    number: HardStateNumber,
}

impl Truncation {
    /// Begins a truncation that removes the log entry `from` and all later ones. The new entries in `ready` are
    /// appended afterwards. The truncation waits until the hard-state write with the sequence number `number` is
    /// durable. That write records that the log is flushed only up to an index below `from`.
    pub(crate) fn begin(ready: Ready, from: RaftIndex, number: HardStateNumber) -> Self {
        Self::Waiting(Box::new(WaitingTruncation { ready, from, number }))
    }

    /// Returns whether a log truncation is waiting for flushes. The replica defers all other events meanwhile.
    pub(crate) fn is_waiting(&self) -> bool {
        matches!(self, Self::Waiting(_))
    }

    /// Takes the `Ready` (the `raft` crate's pending work) whose entries overwrite the end of the log, once the log may
    /// be truncated. Returns `None` if no truncation is waiting, or if a log flush is running. Also returns `None`
    /// until the durable hard state no longer counts the entries to remove as flushed.
    pub(crate) fn take_ready(&mut self, hard_states: &HardStates, is_flush_in_flight: bool) -> Option<Ready> {
        match std::mem::replace(self, Self::None) {
            Self::Waiting(waiting) if !is_flush_in_flight && hard_states.is_flushed(waiting.number) => {
                *self = Self::Due { from: waiting.from };
                Some(waiting.ready)
            }
            other => {
                *self = other;
                None
            }
        }
    }

    /// Caps the flushed index `flushed`, so that it does not cover entries that a pending truncation will remove.
    pub(crate) fn limit(&self, flushed: RaftIndex) -> RaftIndex {
        let from = match self {
            Self::None => return flushed,
            Self::Waiting(waiting) => waiting.from,
            Self::Due { from } => *from,
        };
        flushed.min(RaftIndex::new(from.get() - 1))
    }
}

#[cfg(test)]
mod tests {
    use flowstone_protocol::Term;
    use flowstone_storage::HardState;

    use super::*;

    #[test]
    fn log_is_truncated_after_the_lower_flushed_index_is_durable() {
        let flushed = RaftIndex::new(9);
        let mut hard_states = HardStates::new(HardState { term: Term::new(1), vote: None, flushed });
        let number = hard_states.put(HardState { flushed: RaftIndex::new(4), ..hard_states.last() });
        let mut truncation = Truncation::begin(Ready::default(), RaftIndex::new(5), number);
        assert_eq!(truncation.limit(flushed), RaftIndex::new(4));
        assert!(truncation.take_ready(&hard_states, false).is_none());
        hard_states.flushed_to(number);
        assert!(truncation.take_ready(&hard_states, true).is_none(), "old entries are still being flushed");
        assert!(truncation.is_waiting());
        assert!(truncation.take_ready(&hard_states, false).is_some());
        assert!(!truncation.is_waiting());
        assert_eq!(truncation.limit(flushed), RaftIndex::new(4), "until the log is truncated");
    }
}
