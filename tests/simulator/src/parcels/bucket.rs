//! A hostile bucket. It is slow or away, loses and damages objects, and carries out puts after they have failed.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use flowstone_parcels::{ParcelId, Sweep, Unsealed};

use crate::World;
use crate::names::broker_id;

/// Time between two listings. It is so short that a sweep also deletes parcels that are still needed.
const SWEEP_INTERVAL: Duration = Duration::from_millis(200);

/// The course of a request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Course {
    pub(super) takes: Duration,
    pub(super) succeeds: bool,
}

impl World {
    /// Returns whether a mishap hits the present request.
    pub(super) fn is_mishap(&mut self) -> bool {
        self.parcels.is_hostile && self.random.permille(self.parcel_plan().mishaps_permille)
    }

    /// Decides how long a request that begins now takes, and whether it succeeds. It may outlast any deadline.
    pub(super) fn draw_course(&mut self) -> Course {
        let plan = self.parcel_plan();
        let is_away = self.now < self.parcels.bucket.away_until;
        let fails = is_away || (self.is_mishap() && self.random.one_in(3));
        let is_slow = self.now < self.parcels.bucket.slow_until
            || (fails && self.random.one_in(2))
            || (self.is_mishap() && self.random.one_in(3));
        let longest = if is_slow { plan.settings.deadline * 3 } else { plan.latency_max };
        Course { takes: self.random.micros(500, longest.as_micros() as u64), succeeds: !fails }
    }

    pub(super) fn put_parcel(&mut self, broker: usize, parcel: Unsealed) {
        let (id, is_probe, course) = (parcel.id(), parcel.is_probe(), self.draw_course());
        self.note("put", &[broker as u64, id.get() as u64], || {
            format!("broker {}: {parcel:?}, {course:?}", broker_id(broker))
        });
        self.parcels.bucket.probes.extend(is_probe.then_some(id));
        self.counts.parcel_probes += u64::from(is_probe);
        self.counts.parcel_puts += u64::from(!is_probe);
        self.counts.parcel_puts_failed += u64::from(!is_probe && !course.succeeds);
        let file = parcel.seal();
        let (name, copy) = (id.name(self.plan.cluster()), file.to_vec());
        if course.succeeds {
            self.later(course.takes, move |world| world.store_parcel(name, copy));
        } else if self.parcels.is_hostile && self.random.one_in(2) {
            let after = course.takes + self.random.millis(0, 500);
            self.later(after, move |world| {
                world.counts.parcel_puts_late += 1;
                world.store_parcel(name, copy);
            });
        }
        self.in_process(self.process_of(broker), course.takes, move |world| {
            // The file counts as the sender's memory until here.
            drop(file);
            let now = world.now_on(broker);
            world.parcels.carriers.entry(broker).and_modify(|it| it.sender.put_ended(id, course.succeeds, now));
        });
    }

    fn store_parcel(&mut self, name: String, file: Vec<u8>) {
        self.parcels.bucket.objects.insert(name, file);
        if self.is_mishap() && self.random.one_in(3) {
            let after = self.random.micros(1, self.parcel_plan().latency_max.as_micros() as u64);
            self.later(after, |world| world.parcels.bucket.objects.clear());
        }
    }

    /// Returns what the bucket gives for a range of a parcel. That may be other bytes, or fewer.
    pub(super) fn get_range(&mut self, parcel: ParcelId, range: Range<u64>) -> Option<Bytes> {
        let has_batches = !self.parcels.bucket.probes.contains(&parcel);
        let Some(file) = self.parcels.bucket.objects.get(&parcel.name(self.plan.cluster())) else {
            self.counts.parcel_gets_missing += u64::from(has_batches);
            return None;
        };
        let mut part = file.get(range.start as usize..range.end as usize)?.to_vec();
        if self.is_mishap() && self.random.one_in(2) {
            self.counts.parcel_gets_damaged += u64::from(has_batches);
            let at = self.random.index(part.len());
            match self.random.below(4) {
                0 => part.truncate(at),
                1 => part[at..].fill(0),
                _ => part[at] ^= 1 << self.random.below(8),
            }
        }
        Some(part.into())
    }

    pub(super) fn delete_parcel(&mut self, name: String) {
        let course = self.draw_course();
        if course.succeeds {
            self.later(course.takes, move |world| drop(world.parcels.bucket.objects.remove(&name)));
        }
    }

    /// Lists the bucket and deletes its leftovers, as the controller does, from now until the end of the run.
    pub(super) fn sweep_parcels(&mut self, mut sweep: Sweep) {
        if self.now >= self.parcels.bucket.away_until {
            for name in sweep.listed(self.parcels.bucket.objects.keys().cloned()) {
                self.counts.parcel_leftovers += 1;
                self.delete_parcel(name);
            }
        }
        self.later(SWEEP_INTERVAL, move |world| world.sweep_parcels(sweep));
    }
}
