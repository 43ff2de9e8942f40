//! Takes replicas out of service that were restored from an older copy or have diverged, and collects the soft states
//! by which a diverged log is recognized after a restart.

use std::sync::Arc;

use flowstone_protocol::{RaftIndex, ReplicaId, Term, Timestamp};
use flowstone_storage::HardState;
use flowstone_storage::checkpoint::CREATION_TERM;

use super::Shard;
use super::state::lost_log::LostLog;
use super::state::places::Places;
use super::state::slot::{ReplicaSlot, State};
use crate::doubt::Doubt;
use crate::effects::Ended;
use crate::opening::{Lost, Opened};
use crate::port::Message;
use crate::replica::Replica;
use crate::request::SoftStates;
use crate::state_machine::Machine;
use crate::workers::JobKind;

/// Tells `replica`, which has the id `id` and whose group is at `places`, about the doubt in its data directory.
pub(super) fn pass_doubt<M: Machine>(doubt: &Doubt, places: &Places, id: ReplicaId, replica: &mut Replica<M>) {
    let exists = doubt.exists();
    replica.set_directory_in_doubt(exists);
    if exists && !replica.is_confirmed() {
        let excused = replica.membership().all_voters().filter(|&voter| doubt.excuses(voter, places.broker_of(voter)));
        let excused = excused.collect();
        replica.excuse(excused);
        replica.set_gone_back(doubt.has_gone_back(id));
    }
}

/// Returns whether the replica in `slot` has gone back, and no other replica can have confirmed it since.
fn has_gone_back_alone<M: Machine>(doubt: &Doubt, slot: &ReplicaSlot<M>) -> bool {
    slot.began_alone && !slot.spec.has_peers() && doubt.has_gone_back(slot.spec.replica)
}

impl<M: Machine> Shard<M> {
    /// Returns why a partition's only replica must not open, if it has gone back with its directory. New records would
    /// take the offsets of those that it has forgotten. Its hard state keeps that verdict until a recovery.
    pub(super) fn quarantine_if_gone_back(&mut self, index: u32) -> Option<String> {
        let spec = &self.slots[index as usize].spec;
        let (tp, replica, now) = (spec.tp, spec.replica, self.now);
        if spec.has_peers() || !self.shared.config.doubt.has_gone_back(replica) {
            return None;
        }
        self.hard_states_of(tp).mark(replica, HardState::LOST, now);
        Some(
            "the partition's only replica is in an older copy of its data directory, and may lack acknowledged \
             records; if you have the newer directory, put it back first; then run: flowstone partition recover --all"
                .to_owned(),
        )
    }

    /// Quarantines the only replicas that were already running when their directory was found to be outdated, and gives
    /// up those whose group has no majority that has not gone back.
    pub(super) fn stop_those_gone_back(&mut self) {
        for index in 0..self.slots.len() as u32 {
            let slot = &mut self.slots[index as usize];
            let is_alone = has_gone_back_alone(&self.shared.config.doubt, slot);
            if let State::Running(replica) = &mut slot.state
                && (is_alone || replica.abstains_in_vain())
            {
                let end = replica.log().end_offset();
                self.stop_in_doubt(index, Ended::Outdated { end });
            }
        }
    }

    /// Reopens the replicas whose confirmations were [revoked](Doubt::revoke_confirmations). Called before each round.
    pub(super) fn reopen_those_revoked(&mut self) {
        let revocations = self.shared.config.doubt.revocations();
        if std::mem::replace(&mut self.revocations, revocations) == revocations {
            return;
        }
        for index in 0..self.slots.len() as u32 {
            let slot = &self.slots[index as usize];
            let is_confirmed = matches!(&slot.state, State::Running(replica) if replica.is_confirmed());
            if is_confirmed && slot.spec.has_peers() && slot.closing.is_none() {
                self.stop_in_doubt(index, Ended::InDoubt);
            }
        }
    }

    pub(super) fn stop_in_doubt(&mut self, index: u32, ended: Ended) {
        let slot = &mut self.slots[index as usize];
        let State::Running(replica) = &mut slot.state else { return };
        let mut fx = replica.fail(ended);
        // Events that waited for a step get the same error.
        fx.answers.append(&mut replica.step(std::mem::take(&mut slot.events), Timestamp::NONE).answers);
        self.perform(index, fx);
    }

    /// Marks a replica as lost that has forgotten entries, or quarantines it if it is the only one. The other replicas
    /// in its directory are as old.
    pub(super) fn on_outdated(&mut self, index: u32, replica: &Replica<M>, message: String) {
        if let Some(message) = self.quarantine_if_gone_back(index) {
            return self.on_opened_outcome(self.key(index), Opened::Quarantined { message });
        }
        let (doubt, slot) = (&self.shared.config.doubt, &mut self.slots[index as usize]);
        if !doubt.has_gone_back(slot.spec.replica) {
            doubt.set_outdated();
        }
        tracing::error!(tp = %slot.spec.tp, reason = message, "a replica is lost and must be replaced");
        let (last_term, last_index) = (replica.log().last_term(), replica.log().last_index());
        slot.state = State::Lost(Lost { message, lost_memory: false, last_term, last_index });
        self.keep_lost_log(index, Default::default());
        self.show(index);
    }

    /// Lets the shard answer suspect replicas for one that will not run again, and whose log ends at `end`.
    ///
    /// This replica is the one that has forgotten, so the others have all that is committed. Only if they lack an entry
    /// that it knows to be committed has one of them forgotten too, and they wait for an operator.
    pub(super) fn keep_lost_log(&mut self, index: u32, (last_term, end): (Term, RaftIndex)) {
        let spec = &self.slots[index as usize].spec;
        let (tp, replica) = (spec.tp, spec.replica);
        let stored = self.hard_states_of(tp).state(replica).filter(|state| !state.is_lost());
        let term = stored.map_or(CREATION_TERM, |state| state.term).max(last_term).max(CREATION_TERM);
        let last_index = self.shared.config.soft_states.get(&replica).map_or(end, |state| state.committed.min(end));
        self.lost_logs.insert(tp, LostLog { replica, term, last_term, last_index, is_asked: false });
    }

    /// Moves the files of a diverged replica aside, on a thread pool. The replica is reported as lost only afterwards,
    /// because its replacement would overwrite the files.
    pub(super) fn set_aside(&mut self, index: u32, machine: M, why: String) {
        let key = self.key(index);
        let slot = &mut self.slots[index as usize];
        slot.state = State::Opening;
        slot.jobs += 1;
        let (tp, replica, is_outvoted) = (slot.spec.tp, slot.spec.replica, slot.is_outvoted);
        let (port, data_dir) = (Arc::clone(&self.port), Arc::clone(&self.shared.data_dir));
        let job = move || {
            let moved = match is_outvoted {
                true => data_dir.set_outvoted_aside(tp, replica),
                false => data_dir.set_diverged_aside(tp, replica),
            };
            let outcome = match moved {
                Ok(to) => Opened::Lost(Lost {
                    message: format!("{why}; the replica's files are kept in {}", to.display()),
                    lost_memory: false,
                    last_term: Default::default(),
                    last_index: Default::default(),
                }),
                Err(error) => {
                    Opened::Failed { machine, message: format!("{why}; cannot set the files aside: {error}") }
                }
            };
            drop(port.inbox.report(Message::Opened { slot: key, outcome }));
        };
        self.shared.workers.submit(JobKind::Work, Box::new(job));
    }

    pub(super) fn soft_states(&self) -> SoftStates {
        // The doubt must last until the only replicas that are not open yet are quarantined.
        let mut opening = self.slots.iter().filter(|slot| matches!(slot.state, State::Opening | State::Failed { .. }));
        let are_confirmed = !opening.any(|slot| has_gone_back_alone(&self.shared.config.doubt, slot));
        let mut all = SoftStates { replicas: Vec::new(), are_confirmed, awaited: Vec::new() };
        for slot in self.slots.iter().filter(|slot| slot.spec.has_peers()) {
            let (state, is_confirmed) = match &slot.state {
                State::Free | State::Quarantined { .. } => continue,
                State::Running(replica) => {
                    all.awaited.extend(replica.awaited().into_iter().filter_map(|voter| slot.places.broker_of(voter)));
                    (Some(replica.soft_state()), replica.is_confirmed() || replica.are_all_excused())
                }
                _ => (self.shared.config.soft_states.get(&slot.spec.replica).copied(), false),
            };
            all.replicas.extend(state.map(|state| (slot.spec.replica, state)));
            all.are_confirmed &= is_confirmed;
        }
        all
    }
}
