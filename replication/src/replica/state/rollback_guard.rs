//! [`RollbackGuard`]: the state with which a replica notices that a log of its group was restored from an older copy.

use flowstone_protocol::{RaftIndex, ReplicaId, Term};

use crate::raft_adapter::{ELECTION_TICKS, HEARTBEAT_TICKS, ROUND_TRIP_TICKS_MAX};
use crate::request::SoftState;

/// Term and index of the last entry of a log. Ordered as Raft orders the logs of candidates.
pub(crate) type LogEnd = (Term, RaftIndex);

/// Ticks between a suspect replica's questions for the terms of the other voters.
const ASK_EVERY_TICKS: u64 = 2;
/// Ticks of silence after which a voter no longer counts as running. Without a leader, it campaigns much more often.
const SILENT_TICKS: u64 = 50;
/// Ticks in which the other voters elect a leader, if they can do so without a replica that has gone back.
const ELECTED_WITHIN_TICKS: u64 = 100;
/// Unanswered heartbeats after which their sender must have found a majority without this replica.
const UNANSWERED_HEARTBEATS: u64 = 14;
/// Heartbeats that arrive closer together than this have waited on their way, and count as one.
const HEARTBEATS_APART_TICKS: u64 = HEARTBEAT_TICKS - 1;

// The first check of the quorum may be late, and may count an answer of this replica's previous run.
const _: () = assert!((UNANSWERED_HEARTBEATS - 1) * HEARTBEAT_TICKS > ROUND_TRIP_TICKS_MAX + 2 * ELECTION_TICKS as u64);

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
    has_asked_for_entries: bool,
    /// Present while the replica is suspect.
    inquiry: Option<Box<Inquiry>>,
}

/// What a suspect replica has learned from the other voters since it was opened.
#[derive(Debug, Default)]
pub(crate) struct Inquiry {
    /// Voters that it does not wait for.
    pub(crate) excused: Vec<ReplicaId>,
    /// Whether it is known to have gone back, and so takes no part in a majority that elects a leader.
    pub(crate) abstains: bool,
    /// Tick since which it has abstained without a leader, although all voters that it waits for have answered.
    leaderless_since: Option<u64>,
    /// Voters whose terms were not above its own when they answered.
    answered: Vec<ReplicaId>,
    /// Log ends of the other voters, from their requests for votes.
    log_ends: Vec<(ReplicaId, LogEnd)>,
    /// Tick at which each voter last took part in Raft.
    heard_at: Vec<(ReplicaId, u64)>,
    /// Tick from which it may ask again.
    asks_at: u64,
    /// The newest term of a heartbeat that it has not answered, their number, and the tick of the last one.
    unanswered: (Term, u64, u64),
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
        }
        is_second
    }

    /// Records that this replica, `own`, has won the election of `term`.
    pub(crate) fn elected(&mut self, term: Term, own: ReplicaId) {
        (self.leader, self.is_confirmed, self.inquiry) = (Some((term, own)), true, None);
    }

    /// Records that the leader of `term` counts entries of this replica. `reaches_term` says whether one of these
    /// entries is of that term.
    pub(crate) fn acknowledged(&mut self, term: Term, reaches_term: bool) {
        self.acknowledged_term = self.acknowledged_term.max(term);
        if reaches_term {
            (self.is_confirmed, self.inquiry) = (true, None);
        }
    }

    pub(crate) fn may_have_acknowledged_in(&self, term: Term) -> bool {
        term <= self.acknowledged_term
    }

    pub(crate) fn is_confirmed(&self) -> bool {
        self.is_confirmed
    }

    pub(crate) fn set_directory_in_doubt(&mut self, is_in_doubt: bool) {
        if is_in_doubt && !self.is_confirmed {
            self.inquiry.get_or_insert_default();
        } else {
            self.inquiry = None;
        }
    }

    /// Returns whether the replica may have forgotten entries or votes.
    pub(crate) fn is_suspect(&self) -> bool {
        self.inquiry.is_some()
    }

    pub(crate) fn inquiry(&self) -> Option<&Inquiry> {
        self.inquiry.as_deref()
    }

    pub(crate) fn inquiry_mut(&mut self) -> Option<&mut Inquiry> {
        self.inquiry.as_deref_mut()
    }

    /// Returns true at most once, and only if the log of a previous run has not been compared with a leader's yet.
    pub(crate) fn take_request_for_entries(&mut self) -> bool {
        self.recalled.is_some() && !self.is_confirmed && !std::mem::replace(&mut self.has_asked_for_entries, true)
    }
}

impl Inquiry {
    /// Records that the term of `voter` is not above this replica's.
    pub(crate) fn note_answer(&mut self, voter: ReplicaId) {
        if !self.has_answered(voter) {
            self.answered.push(voter);
        }
    }

    pub(crate) fn has_answered(&self, voter: ReplicaId) -> bool {
        self.answered.contains(&voter)
    }

    /// Returns whether the replica may ask for terms at the tick `now`, and if so, starts the pause.
    pub(crate) fn take_turn_to_ask(&mut self, now: u64) -> bool {
        let is_due = self.asks_at <= now;
        if is_due {
            self.asks_at = now + ASK_EVERY_TICKS;
        }
        is_due
    }

    /// Records a heartbeat that the replica does not answer.
    pub(crate) fn note_unanswered(&mut self, term: Term, now: u64) {
        let (known, count, at) = self.unanswered;
        if term > known {
            self.unanswered = (term, 1, now);
        } else if term == known && now >= at + HEARTBEATS_APART_TICKS {
            self.unanswered = (term, count + 1, now);
        }
    }

    /// Returns whether the leader of `term` has outlasted a check of its quorum without this replica.
    pub(crate) fn leads_unaided(&self, term: Term) -> bool {
        self.unanswered.0 <= term && self.unanswered.1 >= UNANSWERED_HEARTBEATS
    }

    /// Records whether the others should be electing a leader at the tick `now`. Returns whether they have failed to.
    pub(crate) fn note_leaderless(&mut self, is_leaderless: bool, now: u64) -> bool {
        self.leaderless_since = is_leaderless.then(|| self.leaderless_since.unwrap_or(now));
        self.leaderless_since.is_some_and(|since| now >= since + ELECTED_WITHIN_TICKS)
    }

    /// Records that `voter` takes part in Raft at the tick `now`.
    pub(crate) fn note_running(&mut self, voter: ReplicaId, now: u64) {
        self.heard_at.retain(|(other, _)| *other != voter);
        self.heard_at.push((voter, now));
    }

    pub(crate) fn is_running(&self, voter: ReplicaId, now: u64) -> bool {
        self.heard_at.iter().any(|&(other, at)| other == voter && now < at + SILENT_TICKS)
    }

    /// Records where the log of `voter` ends.
    pub(crate) fn note_log_end(&mut self, voter: ReplicaId, end: LogEnd) {
        self.log_ends.retain(|(other, _)| *other != voter);
        self.log_ends.push((voter, end));
    }

    pub(crate) fn log_end_of(&self, voter: ReplicaId) -> Option<LogEnd> {
        self.log_ends.iter().find(|(other, _)| *other == voter).map(|(_, end)| *end)
    }
}
