//! Restrains a *suspect* replica: one whose data directory is in doubt, and which has not matched a leader's log yet.
//!
//! It may have been part of a majority that it has forgotten. Another member of that majority remembers. So it waits
//! until it has heard from so many voters that it and the silent ones are no majority:
//!
//! | before it | it must know their | or else |
//! |---|---|---|
//! | votes, or counts a vote | log ends, and none may be ahead of the candidate's | a shorter log could win |
//! | answers a leader | terms | a deposed leader could commit |
//!
//! Both come with a pre-vote for the first term. That has the sender's log end, and Raft refuses it with the receiver's
//! term, also while there is a leader. So the other replicas need no code for this, and may run any release.
//!
//! A replica that is known to have gone back does not vote at all. If the others cannot elect a leader without it, a
//! majority has forgotten, and the longest log may lack records too. It is lost then, so that a recovery names the loss.

use flowstone_protocol::{RaftIndex, ReplicaId, Term};
use flowstone_storage::checkpoint::CREATION_TERM;
use flowstone_storage::injected_bugs::{Bug, is_injected};

use super::Replica;
use super::state::{Inquiry, LogEnd};
use crate::effects::Effects;
use crate::peer::{PeerBody, PeerMessage};
use crate::state_machine::Machine;

impl<M: Machine> Replica<M> {
    /// Sets whether the data directory may be an older copy.
    pub fn set_directory_in_doubt(&mut self, is_in_doubt: bool) {
        self.guard.set_directory_in_doubt(is_in_doubt);
    }

    /// Sets the voters that a suspect replica does not wait for.
    pub fn excuse(&mut self, voters: Vec<ReplicaId>) {
        if let Some(inquiry) = self.guard.inquiry_mut() {
            inquiry.excused = voters;
        }
    }

    /// Sets whether a suspect replica is known to have gone back. Internal topics have no lost ranges, so their replicas
    /// go on with the longest log.
    pub(crate) fn set_gone_back(&mut self, has_gone_back: bool) {
        if let Some(inquiry) = self.guard.inquiry_mut() {
            inquiry.abstains = has_gone_back && !self.config.internal && !is_injected(Bug::VoteInDoubt);
        }
    }

    /// Returns whether the replica has gone back, and the others have failed to elect a leader without it. Called
    /// regularly.
    pub(crate) fn abstains_in_vain(&mut self) -> bool {
        let Some(inquiry) = self.guard.inquiry().filter(|inquiry| inquiry.abstains) else { return false };
        let have_answered = self.has_heard_enough(inquiry, |voter| inquiry.has_answered(voter));
        let (is_leaderless, now) = (have_answered && self.raft.leader().is_none(), self.raft.ticks());
        self.guard.inquiry_mut().is_some_and(|inquiry| inquiry.note_leaderless(is_leaderless, now))
    }

    /// Returns whether the replica is suspect, but all other voters are excused. Nobody can confirm it then.
    pub(crate) fn are_all_excused(&self) -> bool {
        self.guard.inquiry().is_some_and(|inquiry| self.other_voters().all(|voter| inquiry.excused.contains(&voter)))
    }

    /// Returns the voters that a suspect replica waits for, if the others could elect a leader without them.
    pub fn awaited(&self) -> Vec<ReplicaId> {
        let Some(inquiry) = self.guard.inquiry() else { return Vec::new() };
        let is_heard = |voter: ReplicaId| inquiry.log_end_of(voter).is_some() && inquiry.has_answered(voter);
        let runs = |voter: ReplicaId| {
            voter == self.config.replica || (is_heard(voter) && inquiry.is_running(voter, self.raft.ticks()))
        };
        if self.raft.leader().is_some() || !self.members.current().has_majority(runs) {
            return Vec::new();
        }
        let running = self.other_voters().filter(|&voter| runs(voter));
        let longest = running.filter_map(|voter| inquiry.log_end_of(voter)).fold(self.log_end(), Ord::max);
        let needs_more = !self.has_heard_enough(inquiry, is_heard);
        let is_needed =
            |voter: ReplicaId| (needs_more && !is_heard(voter)) || inquiry.log_end_of(voter) > Some(longest);
        self.other_voters().filter(|&voter| is_needed(voter) && !inquiry.excused.contains(&voter)).collect()
    }

    /// Learns from `message`, and returns false if a suspect replica must ignore it.
    pub(super) fn suspicion_admits(&mut self, message: &PeerMessage) -> bool {
        let (own_term, now) = (self.raft.term(), self.raft.ticks());
        let Some(inquiry) = self.guard.inquiry_mut() else { return true };
        let abstains = inquiry.abstains;
        let is_voter = self.members.current().votes(message.from);
        let is_question = matches!(message.body, PeerBody::Vote { .. }) && message.term == CREATION_TERM;
        if is_voter && !is_question {
            inquiry.note_running(message.from, now);
        }
        match message.body {
            PeerBody::Vote { last_index, last_term, .. } => {
                if is_voter {
                    inquiry.note_log_end(message.from, (last_term, last_index));
                }
                // One of two voters has all committed entries, and it stands only if it has not gone back too.
                let may_vote = !abstains || self.other_voters().count() == 1;
                is_question || (may_vote && self.may_win((last_term, last_index)))
            }
            PeerBody::VoteResponse { reject, .. } => {
                // Raft adopts the term of a refusal. A consent has the term of the request, and the voter's is no higher.
                if is_voter && (reject || message.term <= own_term) {
                    inquiry.note_answer(message.from);
                }
                reject || (!abstains && self.may_win(self.log_end()))
            }
            PeerBody::TimeoutNow => false,
            // Raft refuses these by itself.
            _ if message.term < own_term => true,
            PeerBody::Heartbeat { .. } => {
                inquiry.note_unanswered(message.term, now);
                self.may_follow(message.from, message.term)
            }
            PeerBody::Append { .. } | PeerBody::SnapshotOffer { .. } | PeerBody::ReadIndex { .. } => {
                self.may_follow(message.from, message.term)
            }
            _ => true,
        }
    }

    /// Lets a suspect replica ask the voters that have not told their terms yet.
    pub(super) fn ask_for_terms(&mut self, fx: &mut Effects<M>) {
        let now = self.raft.ticks();
        let is_due = self.guard.inquiry_mut().is_some_and(|inquiry| inquiry.take_turn_to_ask(now));
        let Some(inquiry) = self.guard.inquiry().filter(|_| is_due) else { return };
        let (last_term, last_index) = self.log_end();
        let (commit, commit_term) = (RaftIndex::new(0), Term::new(0));
        let ask = |to| PeerMessage {
            from: self.config.replica,
            to,
            term: CREATION_TERM,
            body: PeerBody::Vote { pre: true, last_index, last_term, commit, commit_term, transfer: false },
        };
        fx.send_now.extend(self.other_voters().filter(|&voter| !inquiry.has_answered(voter)).map(ask));
    }

    /// Returns whether a log that ends at `end` has all committed entries that this replica may have forgotten.
    fn may_win(&self, end: LogEnd) -> bool {
        let Some(inquiry) = self.guard.inquiry().filter(|_| !is_injected(Bug::VoteInDoubt)) else { return true };
        // An excused voter with a longer log wins only as long as it runs.
        let counts =
            |voter: &ReplicaId| !inquiry.excused.contains(voter) || inquiry.is_running(*voter, self.raft.ticks());
        self.has_heard_enough(inquiry, |voter| inquiry.log_end_of(voter).is_some())
            && self.other_voters().filter(counts).all(|voter| inquiry.log_end_of(voter) <= Some(end))
    }

    /// Returns whether this replica cannot have helped to depose `leader`, which leads in `term`.
    fn may_follow(&self, leader: ReplicaId, term: Term) -> bool {
        let Some(inquiry) = self.guard.inquiry().filter(|_| !is_injected(Bug::FollowInDoubt)) else { return true };
        // The voters that this replica knows may have been removed meanwhile, and would never answer.
        inquiry.leads_unaided(term)
            || self.has_heard_enough(inquiry, |voter| voter == leader || inquiry.has_answered(voter))
    }

    /// Returns whether each majority with this replica has a voter that `is_heard` or excused. A learner counts itself
    /// as a voter, because it may have forgotten its promotion.
    fn has_heard_enough(&self, inquiry: &Inquiry, is_heard: impl Fn(ReplicaId) -> bool) -> bool {
        let members = self.members.current();
        [&members.voters, &members.outgoing].into_iter().all(|voters| {
            let others = || voters.iter().filter(|&&voter| voter != self.config.replica);
            let silent = others().filter(|&&voter| !is_heard(voter) && !inquiry.excused.contains(&voter)).count();
            silent == 0 || 2 * (silent + 1) <= others().count() + 1
        })
    }

    fn other_voters(&self) -> impl Iterator<Item = ReplicaId> {
        self.members.current().all_voters().filter(|&voter| voter != self.config.replica)
    }

    fn log_end(&self) -> LogEnd {
        (self.log().last_term(), self.raft.last_index())
    }
}
