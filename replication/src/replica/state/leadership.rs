//! [`Leadership`]: whether this replica leads, and state that only a leader has.

use flowstone_protocol::{Error, Offset, ReplicaId, Term};

use crate::reply::Reply;

/// Whether a replica leads, and state that only a leader has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Leadership {
    /// The replica does not lead.
    None,
    /// The replica was elected, but has not applied the first entry of its term yet. Until then its state machine may
    /// lack entries of earlier leaders, so it answers no requests.
    Elected {
        /// Term in which the replica was elected.
        term: Term,
    },
    /// The replica leads and answers requests.
    Serving {
        /// Term in which the replica was elected.
        term: Term,
        /// Offset that the leader will give to the next batch that it accepts. When the batch is written, this offset
        /// is checked against the one that the log assigns.
        next_offset: Offset,
        /// Whether the leader has proposed a Raft entry that advances the log start offset for retention, and has not
        /// applied it yet. Only one such entry is proposed at a time.
        is_log_start_proposed: bool,
    },
}

impl Leadership {
    /// Returns the state of a leader that begins to answer requests. `next_offset` is the end of the log.
    pub(crate) fn serving(term: Term, next_offset: Offset) -> Self {
        Self::Serving { term, next_offset, is_log_start_proposed: false }
    }

    pub(crate) fn term(self) -> Option<Term> {
        match self {
            Self::None => None,
            Self::Elected { term } | Self::Serving { term, .. } => Some(term),
        }
    }

    pub(crate) fn is_serving(self) -> bool {
        matches!(self, Self::Serving { .. })
    }

    /// Makes this replica stop serving requests as leader. The state goes back to `Elected` and keeps the term, because
    /// the state machine must still be told that the leader has stepped down.
    pub(crate) fn stop_serving(&mut self) {
        if let Self::Serving { term, .. } = *self {
            *self = Self::Elected { term };
        }
    }

    /// Returns the offset that the next accepted batch will get.
    ///
    /// # Panics
    /// Panics unless the replica is a leader that serves requests.
    pub(crate) fn next_offset(mut self) -> Offset {
        self.take_offsets(0)
    }

    /// Reserves `count` offsets for an accepted batch. Returns the first of them.
    ///
    /// # Panics
    /// Panics unless the replica is a leader that serves requests. No other replica may accept batches.
    pub(crate) fn take_offsets(&mut self, count: i64) -> Offset {
        let Self::Serving { next_offset, .. } = self else {
            panic!("only a serving leader accepts batches");
        };
        let first = *next_offset;
        *next_offset = first.plus(count);
        first
    }

    /// Returns whether this replica may propose a Raft entry that advances the log start for retention. It must be a
    /// leader that serves requests, and its previous such proposal must have been applied.
    pub(crate) fn may_propose_log_start(self) -> bool {
        matches!(self, Self::Serving { is_log_start_proposed: false, .. })
    }

    /// Records whether this leader has proposed a Raft entry that advances the log start offset, and has not applied it
    /// yet.
    pub(crate) fn set_log_start_proposed(&mut self, is_proposed: bool) {
        if let Self::Serving { is_log_start_proposed, .. } = self {
            *is_log_start_proposed = is_proposed;
        }
    }
}

/// A leadership transfer that a caller has requested and that is in progress.
#[derive(Debug)]
pub(crate) struct LeadershipTransfer {
    pub(crate) reply: Reply<Result<(), Error>>,
    pub(crate) to: ReplicaId,
    /// Tick at which the leadership transfer counts as failed.
    pub(crate) until: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn serving_leader_numbers_batches_from_the_log_end() {
        let mut leadership = Leadership::serving(Term::new(3), Offset::new(10));
        assert_eq!(leadership.take_offsets(5), Offset::new(10));
        assert_eq!(leadership.take_offsets(1), Offset::new(15));
        leadership.set_log_start_proposed(true);
        assert!(!leadership.may_propose_log_start());
        leadership.stop_serving();
        assert_eq!(leadership, Leadership::Elected { term: Term::new(3) });
        assert!(!leadership.may_propose_log_start());
    }

    #[test]
    #[should_panic(expected = "only a serving leader")]
    fn elected_leader_accepts_no_batch() {
        Leadership::Elected { term: Term::new(3) }.take_offsets(1);
    }
}
