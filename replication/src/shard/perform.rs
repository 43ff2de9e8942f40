//! Performs the actions that `Replica::step` returns, such as sending messages and starting flushes.

use std::sync::Arc;
use std::time::Duration;

use super::Shard;
use super::state::slot::State;
use crate::effects::{Answer, Effects};
use crate::opening::forget_relaxed;
use crate::port::{Message, RelaxedNote};
use crate::request::FlushMode;
use crate::state_machine::Machine;
use crate::workers::JobKind;

/// Interval at which full disks are checked for free space.
pub(super) const PROBE_EVERY: Duration = Duration::from_millis(500);
/// Interval at which a shard drops abandoned reads: reads that are queued for new records, but whose callers no longer
/// wait.
const DROP_ABANDONED_EVERY: Duration = Duration::from_secs(5);

impl<M: Machine> Shard<M> {
    pub(super) fn perform(&mut self, index: u32, fx: Effects<M>) {
        let key = self.key(index);
        let slot = &mut self.slots[index as usize];
        let Effects {
            send_now,
            send_flushed,
            hard_state,
            flushed,
            flush,
            checkpoint,
            mut answers,
            tickets,
            lookups,
            fetches,
            count,
            offered,
            is_disk_slow,
            has_new_members,
            ended,
        } = fx;
        if is_disk_slow {
            self.port.counters.disk_is_slow(self.now);
        }
        let (tp, replica) = (slot.spec.tp, slot.spec.replica);
        for message in send_now.into_iter().chain(send_flushed) {
            self.send(index, tp, message);
        }
        if has_new_members {
            self.outbox.end_delays();
        }
        for answer in &mut answers {
            if let Answer::Group { result: Ok(group), .. } = answer {
                group.pulled = self.pulled(index);
            }
        }
        self.answers.append(&mut answers);
        let slot = &mut self.slots[index as usize];
        if hard_state.is_some() || flushed.is_some() {
            let writer = self
                .hard_states
                .get_mut(&self.shared.data_dir.hard_state_file_of(tp))
                .expect("every shard has the hard-state files of its partitions");
            if let Some((number, state)) = hard_state {
                slot.jobs += u32::from(writer.put(key, number, replica, state));
            }
            if let Some(state) = flushed {
                writer.mark(replica, state, self.now);
            }
        }
        if let Some(order) = flush {
            slot.jobs += 1;
            self.flushes.requested.push((key, order));
        }
        if let Some(job) = checkpoint {
            slot.jobs += 1;
            let port = Arc::clone(&self.port);
            self.shared.workers.submit(
                JobKind::Work,
                Box::new(move || {
                    drop(port.inbox.report(Message::CheckpointWritten { slot: key, done: job.run() }));
                }),
            );
        }
        // Before a pool can answer a read: a reader must not get records beyond the published end.
        if ended.is_none() {
            self.show(index);
        }
        for order in fetches {
            self.fetch_from_disk(index, order);
        }
        for order in tickets {
            self.read_from_disk(index, order);
        }
        for order in lookups {
            self.look_up_on_disk(key, order);
        }
        if let Some(order) = count {
            self.count_on_disk(index, order);
        }
        if let Some(ended) = ended {
            self.on_ended(index, &ended);
            return;
        }
        self.arm(index);
        self.wake(index);
        let slot = &self.slots[index as usize];
        if slot.relaxed == RelaxedNote::There
            && slot.spec.flush == FlushMode::Quorum
            && matches!(&slot.state, State::Running(replica) if !replica.is_relaxed())
        {
            self.note_relaxed(index, RelaxedNote::Not, forget_relaxed);
        }
        if let Some(offered) = offered {
            self.on_offered(index, offered);
        }
        if self.slots[index as usize].pull.is_some() {
            self.drive_transfer(index);
        }
    }

    /// Schedules the timers that a replica needs after handling events: for a background flush, for checking whether a
    /// full disk has space again, and for dropping reads whose callers have stopped waiting.
    fn arm(&mut self, index: u32) {
        let slot = &mut self.slots[index as usize];
        let State::Running(replica) = &slot.state else { return };
        if slot.spec.flush == FlushMode::Relaxed && replica.is_dirty() && !slot.awaits_flush {
            slot.awaits_flush = true;
            self.timers.relaxed.push(index);
            self.timers.relaxed_at.get_or_insert(self.now + self.shared.config.relaxed_flush_within);
        }
        if replica.is_disk_full() && !slot.awaits_disk_space {
            slot.awaits_disk_space = true;
            self.timers.full.push(index);
            self.timers.probe_at.get_or_insert(self.now + PROBE_EVERY);
        }
        if replica.has_parked_reads() {
            self.timers.abandoned_at.get_or_insert(self.now + DROP_ABANDONED_EVERY);
        }
    }
}
