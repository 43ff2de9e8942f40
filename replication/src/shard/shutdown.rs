//! Stops a shard: completes its work and closes its logs.

use std::sync::mpsc;

use flowstone_protocol::Error;

use super::Shard;
use super::state::slot::{State, is_in_doubt};
use crate::effects::Event;
use crate::hard_state_writer::HardStateWriter;
use crate::state_machine::Machine;

impl<M: Machine> Shard<M> {
    pub(super) fn on_shutdown(&mut self, done: mpsc::Sender<bool>) {
        if self.stopping.is_some() {
            let _ = done.send(true);
            return;
        }
        self.stopping = Some(done);
        self.look_at_files_before_stop();
        // Accepted requests are completed, flushed and included in a checkpoint.
        for index in 0..self.slots.len() as u32 {
            self.event(index, Event::FlushNow);
            self.event(index, Event::CheckpointNow);
        }
    }

    /// Advances the shard's shutdown. Returns true once all jobs have finished, all logs are closed and the hard states
    /// are flushed.
    pub(super) fn try_finish(&mut self) -> bool {
        let in_flight = self.slots.iter().any(|slot| slot.jobs > 0 || slot.touched)
            || self.hard_states.values().any(HardStateWriter::has_flush_in_flight)
            || self.file_watch.is_looking
            || !self.touched.is_empty();
        if in_flight {
            return false;
        }
        let mut closing = false;
        for index in 0..self.slots.len() as u32 {
            let slot = &mut self.slots[index as usize];
            if matches!(slot.state, State::Running(_)) || self.file_watch.rescues.contains_key(&index) {
                slot.closing.get_or_insert_default();
                self.close_if_idle(index);
                closing = true;
            }
        }
        self.send_answers();
        if closing {
            return false;
        }
        let finished: Vec<_> = self.hard_states.values_mut().map(HardStateWriter::finish).collect();
        if finished.contains(&Ok(false)) {
            return false;
        }
        let mut clean = !self.unclean && !self.slots.iter().any(|slot| is_in_doubt(&slot.state));
        for error in finished.into_iter().filter_map(Result::err) {
            tracing::error!(error, "cannot write the hard states at shutdown");
            clean = false;
        }
        for message in self.port.inbox.close() {
            message.refuse(&Error::shutting_down());
        }
        if let Some(done) = self.stopping.take() {
            // The receiver may be gone if the process is ending.
            let _ = done.send(clean);
        }
        true
    }
}
