//! [`RollbackGuard`]: the state with which a replica notices that a log of its group was restored from an older copy.

use flowstone_protocol::{RaftIndex, ReplicaId, Term};

use crate::request::SoftState;

/// Term and index of the last entry of a log. Ordered as Raft orders the logs of candidates.
pub(crate) type LogEnd = (Term, RaftIndex);

/// Facts that a replica compares with the messages of other replicas.
#[derive(Debug, Default)]
pub(crate) struct RollbackGuard {
    /// Commit index of the replica's previous run; `None` if it was not stored.
    recalled: Option<RaftIndex>,
    leader: Option<(Term, ReplicaId)>,
    /// Highest term in which the replica can have acknowledged entries.
    acknowledged_term: Term,
    /// Whether the replica has led since it was opened, or has been found to match a leader's log into that leader's
    /// term. It then has every committed entry that it has ever acknowledged.
    is_confirmed: bool,
    is_directory_outdated: bool,
    has_asked_for_entries: bool,
    /// Log ends of the other voters, from their requests for votes. Collected only while the replica is suspect.
    log_ends: Vec<(ReplicaId, LogEnd)>,
}

impl RollbackGuard {
    /// Creates the guard of a replica that is opened with the stored term `term`.
    pub(crate) fn new(term: Term) -> Self {
        Self { acknowledged_term: term, ..Self::default() }
    }

    pub(crate) fn recall(&mut self, state: SoftState) {
        (self.recalled, self.leader) = (Some(state.committed), state.leader);
    }

    pub(crate) fn recalled(&self) -> Option<RaftIndex> {
        self.recalled
    }

    pub(crate) fn leader(&self) -> Option<(Term, ReplicaId)> {
        self.leader
    }

    /// Records that `leader` leads in `term`. Returns whether another replica is known to have led in the same term.
    pub(crate) fn is_second_leader(&mut self, term: Term, leader: ReplicaId) -> bool {
        let is_second = self.leader.is_some_and(|known| known.0 == term && known.1 != leader);
        if self.leader.is_none_or(|known| known.0 <= term) {
            self.leader = Some((term, leader));
            // The logs grow while there is a leader.
            self.log_ends.clear();
        }
        is_second
    }

    /// Records that this replica, `own`, has won the election of `term`.
    pub(crate) fn elected(&mut self, term: Term, own: ReplicaId) {
        (self.leader, self.is_confirmed) = (Some((term, own)), true);
    }

    /// Records that the leader of `term` counts entries of this replica. `reaches_term` says whether one of these
    /// entries is of that term.
    pub(crate) fn acknowledged(&mut self, term: Term, reaches_term: bool) {
        self.acknowledged_term = self.acknowledged_term.max(term);
        self.is_confirmed |= reaches_term;
    }

    pub(crate) fn may_have_acknowledged_in(&self, term: Term) -> bool {
        term <= self.acknowledged_term
    }

    pub(crate) fn is_confirmed(&self) -> bool {
        self.is_confirmed
    }

    pub(crate) fn set_directory_outdated(&mut self, is_outdated: bool) {
        self.is_directory_outdated = is_outdated;
    }

    /// Returns whether the replica may have forgotten entries or votes.
    pub(crate) fn is_suspect(&self) -> bool {
        self.is_directory_outdated && !self.is_confirmed
    }

    /// Returns true at most once, and only if the log of a previous run has not been compared with a leader's yet.
    pub(crate) fn take_request_for_entries(&mut self) -> bool {
        self.recalled.is_some() && !self.is_confirmed && !std::mem::replace(&mut self.has_asked_for_entries, true)
    }

    /// Records where the log of `voter` ends.
    pub(crate) fn note_log_end(&mut self, voter: ReplicaId, end: LogEnd) {
        self.log_ends.retain(|(other, _)| *other != voter);
        self.log_ends.push((voter, end));
    }

    /// Returns whether the logs of all `voters` are known, and none of them is ahead of `end`.
    pub(crate) fn is_longest(&self, end: LogEnd, mut voters: impl Iterator<Item = ReplicaId>) -> bool {
        voters.all(|voter| self.log_ends.iter().any(|&(other, theirs)| other == voter && theirs <= end))
    }
}
