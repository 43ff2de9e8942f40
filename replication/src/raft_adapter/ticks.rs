//! The replica's logical clock: when a leader sends heartbeats or steps down, and when a voter starts an election.

use flowstone_storage::injected_bugs::{Bug, is_injected};
use raft::eraftpb::{Message, MessageType};
use raft::{RawNode, StateRole};

use super::election_round::ElectionRound;
use super::{Panicked, RaftAdapter, mix};

/// Ticks between a leader's heartbeats.
pub(crate) const HEARTBEAT_TICKS: u64 = 3;
/// Election timeout in ticks: a follower forgets a leader that is silent for this long. A leader steps down if it has
/// not heard from a majority within the same time.
pub(crate) const ELECTION_TICKS: usize = 7;
/// Most ticks that a leader allows for the round trip of its first heartbeats, on top of [`ELECTION_TICKS`]. Later
/// answers follow each other as closely as the heartbeats do, however long the way is.
pub(crate) const ROUND_TRIP_TICKS_MAX: u64 = 20;
/// Extra ticks in every election timeout, to allow for replicas' clocks that differ by a tick. Without this margin, a
/// candidate could request votes too early. Voters that still consider the old leader alive would reject the request.
const ELECTION_TICKS_MORE: usize = 1;
/// Spacing of the voters' election timeouts, in ticks. In each term the voters time out one after the other, in an
/// order that all of them compute alike. The spacing is long enough to cast and flush a vote, so one candidate can win
/// before the next voter times out. This avoids split votes.
const ELECTION_TICKS_APART: usize = 2;
/// Maximum election timeout that the Raft crate is configured to accept, in ticks. Every election timeout that this
/// module sets is lower.
pub(super) const ELECTION_TICKS_MAX: usize =
    ELECTION_TICKS + ELECTION_TICKS_MORE + (ELECTION_TICKS + 1) * ELECTION_TICKS_APART;

const _: () = assert!(ELECTION_TICKS as u64 > 2 * HEARTBEAT_TICKS);
/// Checks at compile time that the longest election timeout is below `ELECTION_TICKS_MAX`. The Raft crate would panic
/// on a longer timeout.
const _: () = assert!(
    ELECTION_TICKS + ELECTION_TICKS_MORE + ELECTION_TICKS * ELECTION_TICKS_APART + (ELECTION_TICKS_APART - 1)
        < ELECTION_TICKS_MAX
);

/// Result of handling clock ticks for an idle Raft group. Tells the caller whether it must still run a full
/// `Replica::step`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ticked {
    /// The clock ticks were handled, and they left no work for `Replica::step`.
    Done,
    /// The clock ticks caused work that needs a full `Replica::step`. The caller must run it.
    Step,
}

impl RaftAdapter {
    // The timeout is a function of term and voters, so it does not matter how often the Raft crate draws its own. Each
    // term has a new order of voters. They start elections one after the other, so votes are rarely split. The seed
    // moves each timeout by less than the distance between them.
    pub(super) fn set_election_timeout(&mut self) {
        let raft = &self.node.raft;
        let of = (raft.term, raft.leader_id, self.gone == Some(raft.term));
        if self.timeout_of != Some(of) {
            let order = |id: u64| rank(id, raft.term);
            let own = order(self.id);
            let before = self.voters.iter().filter(|&&id| id != self.id && id != raft.leader_id && order(id) < own);
            let place = before.count().min(ELECTION_TICKS);
            let jitter = if of.2 { 0 } else { mix(self.seed ^ own) as usize % ELECTION_TICKS_APART };
            self.timeout = (ELECTION_TICKS + ELECTION_TICKS_MORE + place * ELECTION_TICKS_APART + jitter) as u16;
            self.timeout_of = Some(of);
        }
        let timeout = usize::from(self.timeout);
        if self.node.raft.randomized_election_timeout() != timeout {
            self.node.raft.set_randomized_election_timeout(timeout);
        }
        // The group has never had a leader, so there is none to wait for. The election is repeated with every tick
        // until the other replicas answer.
        let raft = &mut self.node.raft;
        if self.campaigns_in.is_some_and(|term| raft.term <= term) && raft.leader_id == raft::INVALID_ID {
            raft.election_elapsed = raft.election_elapsed.max(timeout - 1);
        }
    }

    /// Notes a vote or a victory that the last call of the Raft crate has brought.
    pub(super) fn follow_election(&mut self, was_leader: bool) {
        let raft = &self.node.raft;
        if raft.term != self.round.term && raft.vote != raft::INVALID_ID {
            self.round = ElectionRound::begin(raft.term, self.ticks);
        }
        if raft.leader_id != raft::INVALID_ID {
            self.round.waits_until = 0;
        }
        if self.is_leader() && !was_leader {
            self.answers_due_at = self.ticks + self.round.ticks_since_sent(self.ticks).min(ROUND_TRIP_TICKS_MAX);
        }
    }

    /// Notes that this replica's vote in the current term is durable, and leaves now.
    pub(crate) fn vote_sent(&mut self) {
        let raft = &self.node.raft;
        if raft.leader_id == raft::INVALID_ID {
            // Each leader begins its term with an entry, so the terms between the log's last and this one had none.
            let failed_rounds = raft.term.saturating_sub(raft.raft_log.last_term() + 1);
            self.round.sent(self.ticks, failed_rounds);
        }
    }

    /// Asks again for the votes that this candidate lacks. The Raft crate asks only once in a term.
    ///
    /// The request does not name a transfer of leadership, so a voter that still hears its leader ignores it.
    fn repeat_requests(&mut self) -> Result<(), Panicked> {
        let voters = self.voters.clone();
        self.call(|node| {
            let raft = &mut node.raft;
            let mut request = Message::default();
            request.set_msg_type(MessageType::MsgRequestVote);
            (request.from, request.term) = (raft.id, raft.term);
            (request.index, request.log_term) = (raft.raft_log.last_index(), raft.raft_log.last_term());
            (request.commit, request.commit_term) = raft.raft_log.commit_info();

            for to in voters {
                if !raft.prs().votes().contains_key(&to) {
                    raft.msgs.push(Message { to, ..request.clone() });
                }
            }
        })
    }

    /// Returns the ticks until this replica repeats its requests for votes; `None` if it has none to repeat.
    fn repeats_in(&self) -> Option<u64> {
        self.round.repeats_in(self.ticks).filter(|_| self.role() == StateRole::Candidate)
    }

    /// Gives up this replica's pre-vote if it has just granted one to `rival`, which comes first in this term.
    ///
    /// On a slow link the two requests cross. Both replicas would become candidates, and split the vote. A replica
    /// stands back only once in a term, because the rival may be unable to hear the answers.
    pub(super) fn stand_back_for(&mut self, rival: u64) -> Result<(), Panicked> {
        let raft = &self.node.raft;
        let term = raft.term;
        let has_granted = raft.msgs.last().is_some_and(|answer| {
            answer.get_msg_type() == MessageType::MsgRequestPreVoteResponse && answer.to == rival && !answer.reject
        });
        let is_preferred = self.campaigns_in.is_some_and(|first| term <= first);
        let comes_later = !is_preferred && rank(rival, term) < rank(self.id, term);
        if raft.state == StateRole::PreCandidate && has_granted && comes_later && self.stood_back_in != term {
            self.stood_back_in = term;
            self.call(|node| node.raft.become_follower(term, raft::INVALID_ID))?;
        }
        Ok(())
    }

    /// Keeps the election clock from counting the ticks before `start`.
    fn count_from(&mut self, start: u64) {
        if start > 0 && !is_injected(Bug::FixedElectionTimeout) {
            let counted = usize::try_from(self.ticks.saturating_sub(start)).unwrap_or(usize::MAX);
            self.node.raft.election_elapsed = self.node.raft.election_elapsed.min(counted);
        }
    }

    /// Forgets the current leader, because the leader's process has exited. The voter with the shortest election
    /// timeout then campaigns at the next tick.
    pub(crate) fn leader_gone(&mut self) {
        if self.role() != StateRole::Follower || self.node.raft.leader_id == raft::INVALID_ID {
            return;
        }
        self.gone = Some(self.node.raft.term);
        self.set_election_timeout();
        self.node.raft.election_elapsed = self.node.raft.election_elapsed.max(ELECTION_TICKS);
    }

    /// Returns the replica's logical clock, in ticks. The clock starts at the value that was passed to `begin_at`.
    pub(crate) fn ticks(&self) -> u64 {
        self.ticks
    }

    /// Sets the start value of the replica's tick counter. Called right after the replica was opened.
    pub(crate) fn begin_at(&mut self, ticks: u64) {
        self.ticks = ticks;
    }

    /// Advances the replica's clock by `ticks`, the number of ticks that it skipped while idle. Any heartbeat or
    /// election that became due meanwhile happens at the next tick.
    pub(crate) fn pass(&mut self, ticks: u64) {
        self.ticks += ticks;
        self.ticks_since_heartbeat += ticks;
        let elapsed = &mut self.node.raft.election_elapsed;
        *elapsed = elapsed.saturating_add(usize::try_from(ticks).unwrap_or(usize::MAX));
    }

    /// Returns the number of ticks until the replica has something to do; `None` for never.
    pub(crate) fn wakes_in(&self) -> Option<u64> {
        let raft = &self.node.raft;
        match self.role() {
            StateRole::Leader if self.is_alone() => None,
            StateRole::Leader if raft.lead_transferee.is_some() || raft.pending_read_count() > 0 => Some(1),
            StateRole::Leader => Some(HEARTBEAT_TICKS.saturating_sub(self.ticks_since_heartbeat).max(1)),
            // A learner never starts an election, but it may have to vote later and refuses while it has a leader. That
            // time must pass even if nothing else in the shard needs ticks.
            _ if !raft.promotable() => (raft.leader_id != raft::INVALID_ID && raft.election_elapsed < ELECTION_TICKS)
                .then(|| (ELECTION_TICKS - raft.election_elapsed) as u64),
            _ => {
                let times_out_in = (usize::from(self.timeout).saturating_sub(raft.election_elapsed) as u64).max(1);
                Some(self.repeats_in().map_or(times_out_in, |repeats_in| repeats_in.min(times_out_in)))
            }
        }
    }

    /// Returns whether the Raft group has no other members. Also true if the group has no members at all, because this
    /// replica was removed.
    fn is_alone(&self) -> bool {
        self.node.raft.prs().iter().all(|(&id, _)| id == self.id)
    }

    /// Handles one tick of the clock.
    pub(crate) fn tick(&mut self) -> Result<Ticked, Panicked> {
        let is_repeat_due = self.repeats_in() == Some(1);
        self.ticks += 1;
        if !self.is_leader() {
            self.count_from(self.round.waits_until);
            let due = self.call(RawNode::tick)?;
            if is_repeat_due && !due {
                self.repeat_requests()?;
                return Ok(Ticked::Step);
            }
            return Ok(if due { Ticked::Step } else { Ticked::Done });
        }
        self.ticks_since_heartbeat += 1;
        self.time_followers();
        if self.check_quorum()? == Ticked::Step {
            return Ok(Ticked::Step);
        }
        if self.ticks_since_heartbeat < HEARTBEAT_TICKS {
            return Ok(Ticked::Done);
        }
        self.ticks_since_heartbeat = 0;
        self.call(|node| node.raft.ping())?;
        Ok(Ticked::Step)
    }

    /// Handles one tick of a leader's election clock. The leader steps down if it has not heard from a majority, and
    /// cancels a leadership transfer that took too long.
    pub(super) fn check_quorum(&mut self) -> Result<Ticked, Panicked> {
        self.count_from(self.answers_due_at);
        self.node.raft.election_elapsed += 1;
        if self.node.raft.election_elapsed < ELECTION_TICKS {
            return Ok(Ticked::Done);
        }
        self.node.raft.election_elapsed = 0;
        let id = self.id;
        let is_transfer_late = self.ticks >= self.transfer_due_at;
        self.call(|node| {
            let mut message = Message::default();
            message.set_msg_type(MessageType::MsgCheckQuorum);
            message.from = id;
            // This message has no error.
            drop(node.raft.step(message));
            if node.raft.state == StateRole::Leader && node.raft.lead_transferee.is_some() && is_transfer_late {
                node.raft.abort_leader_transfer();
                return Ticked::Step;
            }
            if node.raft.state == StateRole::Leader { Ticked::Done } else { Ticked::Step }
        })
    }
}

/// Returns the number by which the voters of `term` are ordered. All replicas must compute the same order, so it does
/// not depend on a broker's own seed.
fn rank(voter: u64, term: u64) -> u64 {
    mix(mix(voter) ^ mix(term).rotate_left(17))
}
