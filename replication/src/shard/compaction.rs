//! Background compaction. Each shard compacts one log at a time, in small steps and at a limited rate.
//!
//! No request waits for compaction. If a replica stops during a compaction pass, the segments that were already
//! replaced stay, and a later pass does the rest.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use flowstone_storage::{Compaction, CompactionStep, StorageError};

use super::Shard;
use super::state::slot::State;
use crate::effects::Event;
use crate::port::{Message, SlotKey};
use crate::state_machine::Machine;
use crate::workers::JobKind;

/// Maximum number of replicas that a shard examines without a pause when it searches for logs to compact.
const REPLICAS_AT_ONCE: usize = 1_024;
/// How long a shard pauses its search for logs to compact, each time it has examined [`REPLICAS_AT_ONCE`] replicas.
const NEXT_REPLICAS_AFTER: Duration = Duration::from_millis(10);
/// Delay before the next scan for logs to compact, if a log cannot be compacted until it has a new checkpoint. The
/// delay is long enough to write that checkpoint.
const AGAIN_AFTER_CHECKPOINT: Duration = Duration::from_secs(1);

impl<M: Machine> Shard<M> {
    /// Continues the running compaction pass, or looks for a log to compact, once the compaction timer has expired.
    pub(super) fn compact_if_due(&mut self) {
        if self.compacting.at.is_none_or(|at| at > self.now) {
            return;
        }
        if self.stopping.is_some() {
            (self.compacting.at, self.compacting.pass) = (None, None);
            return;
        }
        if let Some((key, pass)) = self.compacting.pass.take() {
            let slot =
                self.slots.get(key.index as usize).filter(|slot| slot.life == key.life && slot.closing.is_none());
            match slot.map(|slot| &slot.state) {
                Some(State::Running(replica)) if replica.log().has_begun(&pass) => {
                    return self.compact_piece(key, pass);
                }
                _ => self.compacting.slot += 1,
            }
        }
        let times = self.times();
        for _ in 0..REPLICAS_AT_ONCE {
            let index = self.compacting.slot;
            let Some(slot) = self.slots.get_mut(index as usize) else {
                // All replicas are checked. The first one is checked again later.
                let every = match std::mem::take(&mut self.compacting.is_again_soon) {
                    true => AGAIN_AFTER_CHECKPOINT.min(self.compacting.every),
                    false => self.compacting.every,
                };
                let again = (self.compacting.round_began + every).max(self.now);
                (self.compacting.at, self.compacting.round_began) = (Some(again), again);
                self.compacting.slot = 0;
                let (dirty, total) = std::mem::take(&mut self.compacting.dirty);
                self.port.counters.compaction_dirty_bytes.store(dirty, Ordering::Relaxed);
                self.port.counters.compaction_total_bytes.store(total, Ordering::Relaxed);
                return;
            };
            if let State::Running(replica) = &mut slot.state
                && slot.closing.is_none()
                && (replica.log().config().compaction.is_some() || replica.log().must_erase())
            {
                let seed = self.compacting.seeds.bits();
                let (dirty, total) = replica.log().dirty_bytes();
                if replica.log().config().compaction.is_some() {
                    self.compacting.dirty.0 += dirty;
                    self.compacting.dirty.1 += total;
                }
                replica.set_expiry(times.expiry);
                let pass = replica.begin_compaction(self.compacting.memory_bytes, seed, times.stamp);
                if let Some(pass) = pass {
                    tracing::debug!(tp = %slot.spec.tp, dirty, total, "compaction started");
                    // The pass may leave later erasures, or be a compaction that had its turn.
                    self.compacting.is_again_soon |= replica.log().must_erase();
                    let key = self.key(index);
                    return self.compact_piece(key, Box::new(pass));
                }
                let (wants_checkpoint, must_erase) = (replica.wants_checkpoint(), replica.log().must_erase());
                let wants_flush = must_erase && replica.is_dirty();
                self.compacting.is_again_soon |= wants_checkpoint || must_erase;
                if wants_flush {
                    self.event(index, Event::FlushNow);
                }
                if wants_checkpoint {
                    self.event(index, Event::CheckpointNow);
                }
            }
            self.compacting.slot += 1;
        }
        self.compacting.at = Some(self.now + NEXT_REPLICAS_AFTER);
    }

    fn compact_piece(&mut self, slot: SlotKey, mut pass: Box<Compaction>) {
        self.compacting.at = None;
        self.slots[slot.index as usize].jobs += 1;
        let (port, bytes) = (Arc::clone(&self.port), self.compacting.piece_bytes());
        self.shared.workers.submit(
            JobKind::Clean,
            Box::new(move || {
                let stepped = pass.step(bytes);
                drop(port.inbox.report(Message::Compacted { slot, compaction: pass, stepped }));
            }),
        );
    }

    pub(super) fn on_compacted(
        &mut self,
        key: SlotKey,
        mut pass: Box<Compaction>,
        stepped: Result<CompactionStep, StorageError>,
    ) {
        let index = key.index;
        let slot = &mut self.slots[index as usize];
        assert_eq!(slot.life, key.life, "a slot is not reused while a job of its replica is in flight");
        slot.jobs -= 1;
        let tp = slot.spec.tp;
        let is_taken = match &mut slot.state {
            State::Running(replica) | State::Mending { replica, .. } => replica.compacted(&mut pass),
            _ => false,
        };
        let bytes = stepped.as_ref().map_or(0, |step| step.bytes);
        let counters = &self.port.counters;
        counters.compacted_bytes.fetch_add(bytes, Ordering::Relaxed);
        let pause = Duration::from_secs_f64(bytes as f64 / self.compacting.bytes_per_second.max(1) as f64);
        self.compacting.at = Some(self.now + pause);
        let mut corrupt = None;
        match stepped {
            Ok(step) if is_taken && !step.is_done => self.compacting.pass = Some((key, pass)),
            Ok(_) if is_taken => {
                let totals = pass.totals();
                let freed = totals.bytes_before.saturating_sub(totals.bytes_after);
                counters.compactions.fetch_add(1, Ordering::Relaxed);
                counters.compaction_freed_bytes.fetch_add(freed, Ordering::Relaxed);
                let (before, after) = (totals.bytes_before, totals.bytes_after);
                tracing::debug!(%tp, before, after, files = totals.swaps, "compaction finished");
                self.compacting.slot += 1;
            }
            // The replica ended or was reopened meanwhile.
            Ok(_) => self.compacting.slot += 1,
            Err(error) => {
                if let StorageError::Corrupt { offset, .. } = &error {
                    corrupt = Some(*offset);
                }
                tracing::warn!(%tp, %error, "cannot compact a log; trying again later");
                self.compacting.slot += 1;
            }
        }
        if let Some(offset) = corrupt {
            self.on_corrupt(key, offset);
        }
        self.close_if_idle(index);
        self.drive_transfer(index);
    }
}
