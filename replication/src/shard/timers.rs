//! Runs a shard's timers.

use std::time::Instant;

use super::Shard;
use super::hard_states::FLUSHED_INDEX_DURABLE_WITHIN;
use super::perform::PROBE_EVERY;
use super::state::repair::Repairing;
use super::state::slot::{ReplicaSlot, State};
use super::state::snapshot_transfer::Pull;
use super::state::timers::RETENTION_SLICES;
use crate::effects::Event;
use crate::state_machine::Machine;

/// Number of bytes that must be free, in addition to the emergency disk reserve, before replicas on a full disk accept
/// writes again. With less free space, writes would succeed only for a moment.
const PROBE_BYTES: u64 = 1 << 20;

impl<M: Machine> Shard<M> {
    /// Returns when the event loop must next run if no message arrives.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let timers = &self.timers;
        let reopen = timers.reopen.iter().filter_map(|&index| match &self.slots[index as usize] {
            ReplicaSlot { state: State::Failed { reopen_at, .. }, jobs: 0, .. } => Some(*reopen_at),
            _ => None,
        });
        let marks = self
            .hard_states
            .values()
            .filter_map(|writer| writer.unflushed_since())
            .map(|since| since + FLUSHED_INDEX_DURABLE_WITHIN);
        let slot = |&index: &u32| &self.slots[index as usize];
        let pulls = self.pulls.iter().map(slot).filter_map(|slot| slot.pull.as_deref().and_then(Pull::due));
        let repairs = self.repairs.slots.iter().map(slot);
        let repairs = repairs.filter_map(|slot| slot.repair.as_deref().and_then(Repairing::due));
        [timers.tick_at, timers.relaxed_at, timers.probe_at, timers.retention_at, timers.abandoned_at]
            .into_iter()
            .flatten()
            .chain(reopen)
            .chain(marks)
            .chain(pulls)
            .chain(repairs)
            .chain(self.outbox.due())
            .chain(self.scrubbing.due())
            .chain(self.comparing.at)
            .chain(self.file_watch.at)
            .chain(self.compacting.due())
            .min()
    }

    pub(super) fn on_time(&mut self, now: Instant) {
        if take_due(&mut self.timers.tick_at, now) {
            self.on_tick();
        }
        if take_due(&mut self.timers.relaxed_at, now) {
            for index in std::mem::take(&mut self.timers.relaxed) {
                self.slots[index as usize].awaits_flush = false;
                self.event(index, Event::FlushNow);
            }
        }
        if take_due(&mut self.timers.probe_at, now) {
            // The free space is read once for all replicas. Nothing is allocated, as that could use up the space.
            let available = self.disk.available_bytes(self.shared.data_dir.path()).unwrap_or(0);
            for index in std::mem::take(&mut self.timers.full) {
                let slot = &mut self.slots[index as usize];
                if available >= slot.spec.log.headroom_on(&*self.disk).saturating_add(PROBE_BYTES) {
                    // If the disk is still full, the replica's next step puts it into the list again.
                    slot.awaits_disk_space = false;
                    self.event(index, Event::DiskSpaceAvailable);
                } else if matches!(slot.state, State::Running(_)) {
                    self.timers.full.push(index);
                } else {
                    slot.awaits_disk_space = false;
                }
            }
            if !self.timers.full.is_empty() {
                self.timers.probe_at = Some(now + PROBE_EVERY);
            }
        }
        if take_due(&mut self.timers.abandoned_at, now) {
            for index in 0..self.slots.len() as u32 {
                if matches!(&self.slots[index as usize].state, State::Running(replica) if replica.has_parked_reads()) {
                    self.event(index, Event::DropAbandoned);
                }
            }
        }
        if take_due(&mut self.timers.retention_at, now) {
            let wall = self.times().stamp;
            self.measure_disk_space();
            let slice = self.timers.retention_slice;
            self.timers.retention_slice = (slice + 1) % RETENTION_SLICES;
            let mut any = false;
            for index in 0..self.slots.len() as u32 {
                let slot = &self.slots[index as usize];
                any |= !matches!(slot.state, State::Free);
                let is_due = index % RETENTION_SLICES == slice
                    && matches!(&slot.state, State::Running(replica) if replica.may_retain(wall));
                if is_due {
                    self.event(index, Event::Retain);
                }
            }
            if any {
                self.timers.retention_at = Some(now + self.timers.retention_step);
            }
        }
        if !self.timers.reopen.is_empty() {
            self.reopen_due(now);
        }
        if !self.pulls.is_empty() {
            self.drive_due_transfers();
        }
        self.repair_if_due();
        self.scrub_if_due();
        self.compare_if_due();
        self.look_at_files_if_due();
        self.compact_if_due();
    }
}

fn take_due(at: &mut Option<Instant>, now: Instant) -> bool {
    at.take_if(|at| *at <= now).is_some()
}
