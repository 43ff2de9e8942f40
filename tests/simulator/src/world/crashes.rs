//! Applies faults to the processes of brokers: ends, restarts and resumes them, and ends all faults. The module
//! `faults` chooses the faults.

use std::time::Duration;

use flowstone_storage::sim_disk::Crash;

use super::queue::Event;
use crate::World;
use crate::broker::outbox::Answer;
use crate::machine::Listener;
use crate::names::broker_id;
use crate::network::Node;

impl World {
    pub(super) fn start(&mut self, broker: usize) {
        let it = &mut self.brokers[broker];
        it.clock.set(self.now);
        let metadata = self.groups.last().expect("the metadata has a group");
        let started = it.start(&self.plan, metadata);
        if let Err(why) = started {
            self.note("start", &[broker as u64, 0], || format!("broker {} does not start: {why}", broker_id(broker)));
            let crashed = self.brokers[broker].disk.is_crashed();
            self.die(broker, if crashed { Crash::Power } else { Crash::Process });
            self.restart_after(broker, Duration::from_millis(500));
            return;
        }
        self.note("start", &[broker as u64, 1], || format!("broker {}", broker_id(broker)));
        self.start_parcels(broker);
        self.replace_directory(broker);
        let after = self.random.micros(500, 50_000);
        self.schedule(after, Event::Table { broker });
    }

    /// Schedules a broker to start after the delay `after`, unless it has been started by then.
    pub(crate) fn restart_after(&mut self, broker: usize, after: Duration) {
        let life = self.brokers[broker].life;
        self.schedule(after, Event::Start { broker, life });
    }

    /// Ends the process of a broker. If `crash` is a power failure, unflushed data is lost too.
    pub(crate) fn die(&mut self, broker: usize, crash: Crash) {
        self.count(broker);
        self.end_parcels(broker);
        let it = &mut self.brokers[broker];
        // The disk crashes first, so that dropping the process cannot change any file.
        it.disk.crash();
        if let Some(running) = it.running.take() {
            // Jobs and messages that the simulator has not taken yet may refer to the queue that contains them. Their
            // memory would never be freed if they stayed there.
            drop(running.workers.take());
            drop(running.outbox.take());
        }
        it.life += 1;
        it.is_paused = false;
        it.slow_flushes = None;
        it.crashed = true;
        if crash == Crash::Power {
            it.boots += 1;
            self.counts.power_failures += 1;
        }
        let loses_memory = crash == Crash::Power && self.plan.relaxed;
        it.disk.restart(crash);
        self.held[broker].clear();
        self.counts.crashes += 1;
        if loses_memory {
            self.counts.relaxed_power_failures += 1;
            for who in self.places_on(broker) {
                if self.plan.is_relaxed(who.tp) {
                    self.damage(who);
                }
            }
        }
        self.note("die", &[broker as u64, u64::from(crash == Crash::Power)], || {
            format!("broker {}: {crash:?}", broker_id(broker))
        });
        // The connections of a killed process are reset. The connections of a machine without power just stay silent.
        if crash == Crash::Process {
            for other in (0..self.brokers.len()).filter(|&other| other != broker) {
                if let Some(at) = self.network.deliveries(Node::Broker(broker), Node::Broker(other), self.now).once() {
                    self.schedule_at(at, Event::PeerGone { broker: other, gone: broker });
                }
            }
        }
        let lost: Vec<_> =
            self.operations.iter().filter(|(_, it)| it.broker == broker).map(|(&operation, _)| operation).collect();
        for operation in lost {
            self.schedule(Duration::from_millis(1), Event::Answer { operation, answer: Answer::Lost });
        }
    }

    pub(super) fn interrupt(&mut self, broker: usize) {
        let seen = self.brokers[broker].running.as_ref().map(|running| running.seen.clone()).unwrap_or_default();
        for &who in seen.keys() {
            self.check(|invariant| {
                invariant.interrupted(who);
                Ok(())
            });
        }
    }

    /// Returns whether `who` is a relaxed replica that has never run, on a machine whose power has failed. If its
    /// process has ended with the copy, the broker cannot tell whether the power failed before or after that.
    pub(crate) fn may_distrust_copy(&self, broker: usize, who: Listener) -> bool {
        self.plan.is_relaxed(who.tp) && self.brokers[broker].boots > 0 && !self.last_index.contains_key(&who)
    }

    /// Records that a replica may have lost data, because of a fault that the simulator has caused.
    pub(crate) fn damage(&mut self, who: Listener) {
        self.damaged.push(who);
        self.last_index.remove(&who);
        for running in self.brokers.iter_mut().filter_map(|broker| broker.running.as_mut()) {
            if let Some(seen) = running.seen.get_mut(&who) {
                seen.glance = None;
            }
        }
        self.check(|invariant| {
            invariant.damaged(who);
            Ok(())
        });
    }

    pub(crate) fn resume(&mut self, broker: usize) {
        if !std::mem::take(&mut self.brokers[broker].is_paused) {
            return;
        }
        self.note("resume", &[broker as u64], || format!("broker {}", broker_id(broker)));
        self.resume_parcels(broker);
        for event in std::mem::take(&mut self.held[broker]) {
            self.schedule(Duration::from_nanos(1), event);
        }
        if let Some(running) = &mut self.brokers[broker].running {
            running.round_at = None;
        }
        self.wake(broker);
        if self.plan.archive.is_some() || self.plan.has_features() {
            // Tasks may have been woken meanwhile.
            self.later(Duration::from_nanos(1), move |world| world.after(broker));
        }
    }

    /// Ends all faults. Clients finish what they have begun, and send nothing new.
    pub(crate) fn heal(&mut self) {
        self.is_healing = true;
        self.stops_sending = true;
        self.network.heal();
        self.throttled_flush = None;
        self.heal_archive();
        self.note("heal", &[], || "all faults end");
        for broker in 0..self.brokers.len() {
            let it = &mut self.brokers[broker];
            it.disk.set_bytes_max(None);
            it.disk.cancel_crash();
            it.disk.cancel_faults();
            it.slow_flushes = None;
            it.is_full = false;
            self.resume(broker);
            if self.brokers[broker].running.is_none() {
                self.restart_after(broker, Duration::from_millis(100));
            }
        }
        for client in 0..self.clients.len() {
            self.turn_after(client, Duration::from_millis(1));
        }
    }
}
