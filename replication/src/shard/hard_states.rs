//! Writes the replicas' hard states to the hard-state files, and tells each replica when its write is durable. A hard
//! state is a replica's term, its vote, and the index up to which its log is flushed.

use std::sync::Arc;
use std::time::{Duration, Instant};

use flowstone_protocol::{Timestamp, TopicPartition};
use flowstone_storage::hard_state::HardStateFlushDone;

use super::Shard;
use super::snapshot_transfer::LOWERED_FLUSHED_INDEX;
use super::state::slot::State;
use crate::effects::{Ended, Event};
use crate::hard_state_writer::{HardStateWriter, Waiter, Written};
use crate::port::Message;
use crate::state_machine::Machine;
use crate::workers::JobKind;

/// Maximum delay from a flush of a log until the hard-state file durably records how far that log is flushed.
pub(super) const FLUSHED_INDEX_DURABLE_WITHIN: Duration = Duration::from_millis(900);

impl<M: Machine> Shard<M> {
    pub(super) fn hard_states_of(&mut self, tp: TopicPartition) -> &mut HardStateWriter {
        self.hard_states
            .get_mut(&self.shared.data_dir.hard_state_file_of(tp))
            .expect("every shard has the hard-state files of its partitions")
    }

    pub(super) fn write_hard_states(&mut self, now: Instant) {
        let mut failed = Vec::new();
        let mut durable = Vec::new();
        for (&number, writer) in &mut self.hard_states {
            let sync_flushed_indexes =
                writer.unflushed_since().is_some_and(|since| since + FLUSHED_INDEX_DURABLE_WITHIN <= now);
            match writer.write(sync_flushed_indexes) {
                Ok(Written { flush, durable: mut waited }) => {
                    durable.append(&mut waited);
                    if let Some(job) = flush {
                        let port = Arc::clone(&self.port);
                        self.shared.workers.submit(
                            JobKind::HardState,
                            Box::new(move || {
                                let done = Some(job.run());
                                drop(port.inbox.report(Message::HardStatesFlushed { file: number, done }));
                            }),
                        );
                    }
                }
                Err(error) => failed.push((number, error.to_string())),
            }
        }
        self.notify_durable(durable);
        for (number, why) in failed {
            self.fail_hard_states(number, &why);
        }
    }

    pub(super) fn on_hard_states_flushed(&mut self, number: u32, done: Option<HardStateFlushDone>) {
        // After another shard's flush, `write_hard_states` goes on in this round.
        let (Some(writer), Some(done)) = (self.hard_states.get_mut(&number), done) else { return };
        let (waited, flushed) = writer.flushed(done);
        match flushed {
            Ok(()) => self.notify_durable(waited),
            Err(error) => {
                // The failure is processed first, so that nothing continues as if the states were durable.
                self.fail_hard_states(number, &error.to_string());
                self.cancel_waiters(&waited);
            }
        }
    }

    /// Notifies the replicas in `waited` that their hard states are durable.
    ///
    /// A failed replica must not be reopened before this call. If it were reopened earlier, it could vote based on an
    /// unflushed hard state. It could also mistake this notification for the flush of a newer write, because the
    /// sequence numbers of hard-state writes restart when a replica is reopened.
    fn notify_durable(&mut self, waited: Vec<Waiter>) {
        for (key, number) in waited {
            let index = key.index;
            let slot = &mut self.slots[index as usize];
            assert_eq!(slot.life, key.life, "a slot is not reused while a hard state of its replica is in flight");
            slot.jobs -= 1;
            if number == LOWERED_FLUSHED_INDEX {
                self.on_flushed_index_lowered(index, true);
            } else if matches!(slot.state, State::Running(_)) {
                slot.events.push(Event::HardStateFlushed(number));
                self.touch(index);
            }
            self.close_if_idle(index);
            self.drive_transfer(index);
        }
    }

    /// Makes the given replicas stop waiting for a hard-state flush, because that flush will never succeed.
    fn cancel_waiters(&mut self, waited: &[Waiter]) {
        for (key, _) in waited {
            self.slots[key.index as usize].jobs -= 1;
        }
        for (key, _) in waited {
            self.close_if_idle(key.index);
            self.drive_transfer(key.index);
        }
    }

    /// Handles the failure of the hard-state file `number`. The shard's replicas with states in it stop. They are
    /// reopened once the file has been reopened.
    fn fail_hard_states(&mut self, number: u32, why: &str) {
        tracing::error!(stripe = number, why, "a hard-state file failed: its replicas are reopened");
        let waited = self.hard_states.get_mut(&number).map_or(Vec::new(), |writer| writer.fail(why.to_owned()));
        self.cancel_waiters(&waited);
        for index in 0..self.slots.len() as u32 {
            let slot = &mut self.slots[index as usize];
            if self.shared.data_dir.hard_state_file_of(slot.spec.tp) != number || slot.closing.is_some() {
                continue;
            }
            if let State::Running(replica) = &mut slot.state {
                let events = std::mem::take(&mut slot.events);
                let mut fx = replica.fail(Ended::HardState(why.to_owned()));
                // Events that waited for a step get the same error.
                let mut late = replica.step(events, Timestamp::NONE);
                fx.answers.append(&mut late.answers);
                self.perform(index, fx);
            } else {
                self.on_flushed_index_lowered(index, false);
            }
        }
        self.send_answers();
    }

    pub(super) fn reopen_hard_states(&mut self, number: u32) -> Result<(), String> {
        let Some(writer) = self.hard_states.get_mut(&number) else { return Ok(()) };
        if writer.failed().is_none() {
            return Ok(());
        }
        writer.reopen(&self.disk, &self.hard_state_dir)
    }
}
