//! Truncation of a replica's log, when a new leader overwrites entries.
//!
//! The steps of a truncation:
//!
//! 1. The hard state records the index up to which the log is flushed. This index is lowered to below the first entry
//!    to remove, and the hard state is made durable. Without this, the log would be shorter than recorded after a
//!    crash, which would look like data loss. Meanwhile the log's own files are flushed.
//! 2. The log is cut, and the cut is flushed.
//! 3. The new entries are appended.
//!
//! All flushes run in the pool. The replica answers heartbeats, and holds back all other events until step 3.

use flowstone_protocol::RaftIndex;
use raft::Ready;

use super::hard_states::HardStates;
use crate::effects::HardStateNumber;

/// Progress of truncating a replica's log. It is empty unless a truncation waits for the disk.
#[derive(Debug, Default)]
pub(crate) struct Truncation(Option<Box<Waiting>>);

#[derive(Debug)]
struct Waiting {
    /// The `raft` crate's pending work, with the new entries.
    ready: Ready,
    from: RaftIndex,
    /// The hard-state write that lowers the flushed index; `None` if no entry to remove was flushed.
    lowering: Option<HardStateNumber>,
    is_cut: bool,
}

/// What a replica must do next for its truncation.
#[derive(Debug)]
pub(crate) enum TruncationStep {
    Wait,
    /// Remove this entry and all later ones.
    Cut(RaftIndex),
    /// The truncation is durable. Append the entries of this `Ready`.
    Append(Box<Ready>),
}

impl Truncation {
    /// Begins a truncation that replaces the entry `from` and all later ones by those of `ready`.
    pub(crate) fn begin(ready: Ready, from: RaftIndex, lowering: Option<HardStateNumber>) -> Self {
        Self(Some(Box::new(Waiting { ready, from, lowering, is_cut: false })))
    }

    /// Returns whether a log truncation is waiting for flushes. The replica defers all other events meanwhile.
    pub(crate) fn is_waiting(&self) -> bool {
        self.0.is_some()
    }

    /// Returns the next step, which the caller must take. `is_flushing` says whether a flush of the log is running or
    /// due.
    pub(crate) fn advance(&mut self, hard_states: &HardStates, is_flushing: bool) -> TruncationStep {
        if is_flushing {
            return TruncationStep::Wait;
        }
        if let Some(done) = self.0.take_if(|waiting| waiting.is_cut) {
            return TruncationStep::Append(Box::new(done.ready));
        }
        match &mut self.0 {
            Some(waiting) if waiting.lowering.is_none_or(|number| hard_states.is_flushed(number)) => {
                waiting.is_cut = true;
                TruncationStep::Cut(waiting.from)
            }
            _ => TruncationStep::Wait,
        }
    }

    /// Caps the flushed index `flushed`, so that it does not cover entries that a pending truncation will remove.
    pub(crate) fn limit(&self, flushed: RaftIndex) -> RaftIndex {
        self.0.as_ref().map_or(flushed, |waiting| flushed.min(RaftIndex::new(waiting.from.get() - 1)))
    }
}

#[cfg(test)]
mod tests {
    use flowstone_protocol::Term;
    use flowstone_storage::HardState;

    use super::TruncationStep::{Append, Cut, Wait};
    use super::*;

    #[test]
    fn log_is_truncated_after_the_lower_flushed_index_is_durable() {
        let flushed = RaftIndex::new(9);
        let mut hard_states = HardStates::new(HardState { term: Term::new(1), vote: None, flushed });
        let number = hard_states.put(HardState { flushed: RaftIndex::new(4), ..hard_states.last() });
        let mut truncation = Truncation::begin(Ready::default(), RaftIndex::new(5), Some(number));
        assert_eq!(truncation.limit(flushed), RaftIndex::new(4));
        assert!(matches!(truncation.advance(&hard_states, false), Wait));
        hard_states.flushed_to(number);
        assert!(matches!(truncation.advance(&hard_states, true), Wait), "old entries are still being flushed");
        assert!(matches!(truncation.advance(&hard_states, false), Cut(from) if from.get() == 5));
        assert_eq!(truncation.limit(flushed), RaftIndex::new(4), "until the log is truncated");
        assert!(matches!(truncation.advance(&hard_states, true), Wait), "the cut is being flushed");
        assert!(truncation.is_waiting());
        assert!(matches!(truncation.advance(&hard_states, false), Append(_)));
        assert!(!truncation.is_waiting());
    }
}
