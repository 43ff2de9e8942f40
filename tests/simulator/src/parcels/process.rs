//! Runs the parcels of one broker's process: its start and end, its timer, and the effects of its sender.

use std::time::{Duration, Instant};

use flowstone_parcels::Effect;

use super::plan::ParcelPlan;
use super::state::Carrier;
use crate::World;
use crate::world::queue::Event;

/// Shortest time of a timer, so that simulated time passes even if the sender is always due.
const TIMER_MIN: Duration = Duration::from_micros(50);

/// One process of a broker. An event for a process that has ended is dropped.
#[derive(Clone, Copy)]
pub(super) struct Process {
    pub(super) broker: usize,
    life: u64,
}

impl World {
    pub(super) fn parcel_plan(&self) -> ParcelPlan {
        self.plan.parcels.expect("the run has parcels")
    }

    pub(super) fn process_of(&self, broker: usize) -> Process {
        Process { broker, life: self.brokers[broker].life }
    }

    /// Returns the time on a broker's own clock.
    pub(super) fn now_on(&self, broker: usize) -> Instant {
        self.brokers[broker].clock.set(self.now);
        self.brokers[broker].clock.now()
    }

    pub(crate) fn start_parcels(&mut self, broker: usize) {
        if let Some(plan) = self.plan.parcels {
            let carrier = Carrier::new(plan.settings, self.parcels.is_direct, self.now_on(broker));
            self.parcels.carriers.insert(broker, carrier);
        }
    }

    /// Releases the waiting batches of a broker that is about to stop its replicas.
    pub(crate) fn stop_parcels(&mut self, broker: usize) {
        if self.parcels.carriers.contains_key(&broker) && !self.brokers[broker].is_paused {
            self.withdraw_batches(broker, |it, now| it.sender.stop(now));
        }
    }

    pub(crate) fn resume_parcels(&mut self, broker: usize) {
        if self.parcels.carriers.contains_key(&broker) {
            let now = self.now_on(broker);
            self.parcels.carriers.entry(broker).and_modify(|it| it.runs_since = now);
        }
    }

    /// Drops all that a process has in memory. Its requests to the bucket still take effect.
    pub(crate) fn end_parcels(&mut self, broker: usize) {
        let carrier = self.parcels.carriers.remove(&broker);
        self.counts.parcel_crashes += u64::from(carrier.is_some_and(|it| !it.tickets.is_empty()));
    }

    /// Runs `act` in a process after the time `after`, or after its pause. Then does the work that is due there.
    pub(super) fn in_process(&mut self, process: Process, after: Duration, act: impl FnOnce(&mut Self) + 'static) {
        self.later(after, move |world| world.enter(process, Box::new(act)));
    }

    fn enter(&mut self, process: Process, act: Box<dyn FnOnce(&mut Self)>) {
        let Process { broker, life } = process;
        if self.brokers[broker].life != life || self.brokers[broker].running.is_none() {
            return;
        }
        if self.brokers[broker].is_paused {
            return self.held[broker].push(Event::Act(Box::new(move |world| world.enter(process, act))));
        }
        act(self);
        self.work_on_parcels(broker);
    }

    /// Does the work that the sender and the loader call due, and no other, so that a wrong `due` shows as a late batch.
    pub(super) fn work_on_parcels(&mut self, broker: usize) {
        let now = self.now_on(broker);
        let Some(it) = self.parcels.carriers.get_mut(&broker) else { return };
        if it.loader.due().is_some_and(|due| due <= now) {
            it.loader.expire(now);
        }
        if it.sender.due().is_some_and(|due| due <= now) {
            let random = &mut self.random;
            for effect in it.sender.poll(now, &mut |bytes| bytes.fill_with(|| random.bits() as u8)) {
                match effect {
                    Effect::Put { parcel, .. } => self.put_parcel(broker, parcel),
                    Effect::Load { loader, load, .. } => self.call_loader(broker, loader, &load),
                    Effect::Release(released) => self.release_batch(broker, released),
                    Effect::Delete(parcel) => self.delete_parcel(parcel.name(self.plan.cluster())),
                }
            }
        }
        self.pass_released_batches(broker);
        self.check_parcel_memory(broker);
        self.set_parcel_timer(broker);
    }

    fn check_parcel_memory(&mut self, broker: usize) {
        let Some(it) = self.parcels.carriers.get(&broker) else { return };
        let (own, loaded) = (it.sender.status().memory_bytes, it.loader.memory_bytes());
        // A probe is put even if the memory is used up.
        let (half, probes) = (self.parcel_plan().settings.memory_bytes / 2, 512);
        if own > half + probes || loaded > half {
            self.fail(&format!("parcels: {own} own and {loaded} loaded bytes, and each may have {half}"));
        }
    }

    fn set_parcel_timer(&mut self, broker: usize) {
        let Some(it) = self.parcels.carriers.get_mut(&broker) else { return };
        let Some(due) = it.due() else { return };
        let at = self.brokers[broker].clock.moment_of(due).max(self.now + TIMER_MIN);
        if it.wakes_at.is_none_or(|planned| at < planned) {
            it.wakes_at = Some(at);
            self.in_process(self.process_of(broker), at - self.now, move |world| {
                world.parcels.carriers.entry(broker).and_modify(|it| {
                    it.wakes_at.take_if(|planned| *planned == at);
                });
            });
        }
    }
}
