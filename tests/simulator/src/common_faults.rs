//! Faults with one cause that hits all brokers at once. Here they are mixed with all other faults, so only safety is
//! checked. The module `slowness` plays them alone, and checks progress.

use std::time::Duration;

use flowstone_basics::random::Random;

use crate::World;
use crate::broker::HEADROOM_BYTES;
use crate::plan::{Fault, Plan};
use crate::slowness::plan::{CommonFault, FLUSH_MILLIS_MAX, ROUND_TRIP_MILLIS_MAX};

impl Plan {
    /// Adds the faults of all brokers to a third of the seeds.
    pub(crate) fn draw_common_faults(&mut self) {
        if Random::for_purpose(self.seed, 200).one_in(3) {
            let share = self.faults.len().div_ceil(6);
            self.faults.extend(std::iter::repeat_n(Fault::AllBrokers, share));
        }
    }
}

impl World {
    /// Causes a random fault of all brokers for a few seconds.
    pub(crate) fn inject_common_fault(&mut self) {
        let fault = match self.random.below(4) {
            0 => CommonFault::SlowDisks(self.random.millis(100, FLUSH_MILLIS_MAX)),
            1 => CommonFault::SlowLinks(self.random.millis(100, ROUND_TRIP_MILLIS_MAX)),
            2 => CommonFault::FullDisks,
            _ => CommonFault::Pause,
        };
        self.begin_common_fault(fault);
        let lasts = self.random.millis(500, 8_000);
        self.later(lasts, move |world| {
            if !world.is_healing {
                world.end_common_fault(fault);
            }
        });
    }

    pub(crate) fn begin_common_fault(&mut self, fault: CommonFault) {
        self.note("all brokers", &[1], || format!("{fault:?} begins"));
        match fault {
            CommonFault::SlowDisks(flush) => {
                self.counts.all_disks_slow += 1;
                self.throttled_flush = Some(flush);
            }
            CommonFault::SlowLinks(round_trip) => {
                self.counts.all_links_slow += 1;
                self.network.peer_delay = round_trip / 2;
            }
            CommonFault::FullDisks => {
                self.counts.all_disks_full += 1;
                for broker in &mut self.brokers {
                    broker.is_full = true;
                    broker.disk.set_bytes_max(Some(broker.disk.used_bytes() + self.random.below(HEADROOM_BYTES)));
                }
            }
            CommonFault::Pause => {
                self.counts.all_paused += 1;
                for broker in &mut self.brokers {
                    broker.is_paused = broker.running.is_some();
                }
            }
        }
    }

    pub(crate) fn end_common_fault(&mut self, fault: CommonFault) {
        self.note("all brokers", &[0], || format!("{fault:?} ends"));
        match fault {
            CommonFault::SlowDisks(_) => self.throttled_flush = None,
            CommonFault::SlowLinks(_) => self.network.peer_delay = Duration::ZERO,
            CommonFault::FullDisks => {
                for broker in &mut self.brokers {
                    broker.is_full = false;
                    broker.disk.set_bytes_max(None);
                }
            }
            CommonFault::Pause => (0..self.brokers.len()).for_each(|broker| self.resume(broker)),
        }
    }
}
