//! Confirms the leadership of quiesced Raft groups for linearizable reads, without waking them.
//!
//! A Raft ReadIndex round costs messages and steps on every replica, and ends the group's quiescence. A monitor that
//! asks for all end offsets would keep all groups awake. Instead, the shard sends its next [group
//! heartbeats](super::quiescence) at once, and their answers confirm all groups of their sessions:
//!
//! 1. A follower leaves its session in the step in which it changes its term or its leader, before its vote is sent.
//! 2. Every later answer of its shard lists the group as having left, or ends the session.
//! 3. So if a group is still in the session after an answer, its follower was in the leader's term when it answered.
//!
//! Only heartbeats that are sent after the read has arrived count. A read whose group leaves a session meanwhile gets
//! a ReadIndex round.

use flowstone_protocol::{Error, Offset};
use flowstone_storage::injected_bugs::{Bug, is_injected};

use super::Shard;
use super::state::confirmations::Confirmation;
use super::state::quiescence::QuiescedState;
use super::state::slot::State;
use crate::effects::{Answer, Event};
use crate::port::SlotKey;
use crate::raft_adapter::QUIESCED_FOLLOWERS_MAX;
use crate::replica::Replica;
use crate::reply::Reply;
use crate::state_machine::Machine;

/// Maximum number of reads of a shard that wait for group heartbeats. Further ones get a ReadIndex round.
const CONFIRMATIONS_MAX: usize = 8_192;

impl<M: Machine> Shard<M> {
    /// Takes a linearizable read of a running replica.
    pub(super) fn on_read_index(&mut self, slot: SlotKey, reply: Reply<Result<Offset, Error>>) {
        let has_space = self.sessions.confirmations.len() < CONFIRMATIONS_MAX;
        // The answers are counted for one set of voters.
        let leader = self.quiesced_leader(slot).filter(|(_, replica)| has_space && !replica.membership().is_joint());
        let Some((&quiet, replica)) = leader else {
            return self.event(slot.index, Event::ReadIndex { reply });
        };
        let voters = &replica.membership().voters;
        let needed = if is_injected(Bug::ReadWithoutQuorum) { 0 } else { voters.len() / 2 };
        let lanes: [_; QUIESCED_FOLLOWERS_MAX] =
            std::array::from_fn(|at| quiet.lanes[at].filter(|_| voters.contains(&quiet.rest.others[at])));
        let heartbeats = lanes.map(|lane| {
            let told = self.sessions.told.get_mut(&lane?)?;
            told.is_awaited = true;
            Some(told.number + 1)
        });
        self.sessions.confirmations.push(Confirmation { slot, since: quiet.since, heartbeats, needed, reply });
    }

    /// Sends the group heartbeats that reads wait for, and answers the reads that are confirmed. Runs after the
    /// replicas' steps. Returns whether a read was passed on to its replica, which then needs another step.
    pub(super) fn settle_confirmations(&mut self) -> bool {
        if self.sessions.confirmations.is_empty() {
            return false;
        }
        // At most one such heartbeat is under way in a session. The reads that arrive meanwhile share the next one.
        let due = self.sessions.told.iter().filter(|(_, told)| told.is_awaited && told.answered == told.number);
        for lane in due.map(|(lane, _)| *lane).collect::<Vec<_>>() {
            self.send_group_heartbeat(lane);
        }
        for read in std::mem::take(&mut self.sessions.confirmations) {
            match self.quiesced_leader(read.slot).filter(|(quiet, _)| quiet.since == read.since) {
                Some((quiet, replica)) if self.is_confirmed(&read, quiet) => {
                    let result = Ok(replica.log().high_watermark());
                    self.answers.push(Answer::ReadIndex { reply: read.reply, result });
                }
                Some(_) => self.sessions.confirmations.push(read),
                None => self.on_request(read.slot, Event::ReadIndex { reply: read.reply }),
            }
        }
        !self.touched.is_empty()
    }

    fn is_confirmed(&self, read: &Confirmation, quiet: &QuiescedState) -> bool {
        let answers = read.heartbeats.iter().zip(&quiet.lanes).filter(|(heartbeat, lane)| {
            let answered = lane.and_then(|lane| self.sessions.told.get(&lane)).map(|told| told.answered);
            heartbeat.zip(answered).is_some_and(|(heartbeat, answered)| answered >= heartbeat)
        });
        answers.count() >= read.needed
    }

    /// Returns the replica if it serves as the leader, has applied all that is committed, and group heartbeats cover all
    /// its followers.
    fn quiesced_leader(&self, key: SlotKey) -> Option<(&QuiescedState, &Replica<M>)> {
        let (slot, quiet) = (&self.slots[key.index as usize], self.quiet[key.index as usize].as_ref()?);
        let State::Running(replica) = &slot.state else { return None };
        let is_open = slot.life == key.life && slot.closing.is_none() && self.stopping.is_none();
        let is_covered = quiet.rest.leads && quiet.others().all(|(at, _)| quiet.lanes[at].is_some());
        let serves = slot.shown.is_ready() && slot.shown.is_voter && replica.applied() >= quiet.rest.commit;
        (is_open && is_covered && serves).then_some((quiet, &**replica))
    }
}
