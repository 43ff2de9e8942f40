//! Gathers batches, and turns them into a put if that pays.

use std::time::Instant;

use bytes::Bytes;
use flowstone_protocol::BrokerId;
use flowstone_storage::injected_bugs::{Bug, is_injected};

use super::under_way::{Placed, UnderWay};
use super::{Effect, Outbox, Sender, Waiting, sealed_bytes};
use crate::layout::Layout;
use crate::load::BATCHES_MAX;
use crate::names::ParcelId;
use crate::reason::Reason;
use crate::seal::Seal;
use crate::settings::Settings;

/// A parcel that is not put yet. It has at least one batch.
pub(super) struct Gathered {
    closes_at: Instant,
    deadline: Instant,
    batches: Vec<Waiting>,
    bytes: usize,
}

impl Gathered {
    pub(super) fn new(settings: &Settings, now: Instant) -> Self {
        Self { closes_at: now + settings.gather, deadline: now + settings.deadline, batches: Vec::new(), bytes: 0 }
    }

    pub(super) fn closes_at(&self) -> Instant {
        self.closes_at
    }

    pub(super) fn is_open(&self, now: Instant) -> bool {
        now < self.closes_at
    }

    pub(super) fn waiting(&self) -> usize {
        self.batches.len()
    }

    pub(super) fn add(&mut self, waiting: Waiting, settings: &Settings, now: Instant) {
        self.bytes += waiting.batch.len();
        self.batches.push(waiting);
        if self.bytes >= settings.full_bytes() || self.batches.len() >= BATCHES_MAX {
            self.closes_at = now;
        }
    }

    /// Takes some batches out, and releases them.
    pub(super) fn release(
        &mut self,
        is_meant: &dyn Fn(&Waiting) -> bool,
        reason: Reason,
        outbox: &mut Outbox,
        now: Instant,
    ) {
        for waiting in self.batches.extract_if(.., |waiting| is_meant(waiting)) {
            self.bytes -= waiting.batch.len();
            outbox.release(&waiting, Some(reason), now);
        }
    }
}

impl Sender {
    /// Puts a closed parcel, or releases its batches.
    pub(super) fn close(&mut self, mut parcel: Gathered, now: Instant, random: &mut dyn FnMut(&mut [u8])) {
        if self.outages.is_bucket_away() {
            return parcel.release(&|_| true, Reason::BucketAway, &mut self.outbox, now);
        }
        if now >= parcel.deadline {
            return parcel.release(&|_| true, Reason::Deadline, &mut self.outbox, now);
        }
        let (mut layout, mut batches) = (Layout::default(), Vec::with_capacity(parcel.batches.len()));
        for mut waiting in parcel.batches {
            let present: Vec<_> = waiting.loaders.iter().copied().filter(|it| !self.outages.is_absent(*it)).collect();
            if present.is_empty() {
                self.outbox.release(&waiting, Some(Reason::LoaderAway), now);
                continue;
            }
            // From here on, the parcel has a charge of its own.
            drop(waiting.charge.split_off(sealed_bytes(&waiting.batch)));
            let asked = present.clone();
            let (section, position) = layout.add(present, waiting.batch.clone());
            batches.push(Placed { waiting, asked, section, position });
        }
        if batches.is_empty() {
            return;
        }
        let pays = layout.bytes() >= self.settings.price(layout.gets());
        self.pace.closed(pays, &self.settings, now);
        if pays {
            self.put(layout, batches, parcel.deadline, now, random);
        } else {
            batches.iter().for_each(|placed| self.outbox.release(&placed.waiting, Some(Reason::TooSmall), now));
        }
    }

    /// Puts a parcel with one empty section. It has as much time as a parcel that closes now.
    pub(super) fn probe(&mut self, loaders: Vec<BrokerId>, now: Instant, random: &mut dyn FnMut(&mut [u8])) {
        let mut layout = Layout::default();
        layout.add(loaders, Bytes::new());
        let deadline = now + self.settings.deadline.saturating_sub(self.settings.gather);
        self.put(layout, Vec::new(), deadline, now, random);
    }

    fn put(
        &mut self,
        layout: Layout,
        batches: Vec<Placed>,
        deadline: Instant,
        now: Instant,
        random: &mut dyn FnMut(&mut [u8]),
    ) {
        let mut seal = Seal::draw(random);
        self.parcels += 1;
        if is_injected(Bug::CountParcelNames) {
            seal.id = ParcelId::new(self.parcels);
        }
        self.under_way.push(UnderWay::new(seal.clone(), layout.shares(), batches, deadline, now));
        self.outbox.push(Effect::Put { parcel: layout.finish(seal, &self.memory), deadline }, now);
    }
}
