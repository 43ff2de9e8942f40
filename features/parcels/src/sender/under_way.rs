//! One parcel, from the start of its put until its last answer or its deadline.

use std::collections::BTreeMap;
use std::time::Instant;

use flowstone_protocol::BrokerId;
use flowstone_storage::injected_bugs::{Bug, is_injected};

use super::{Effect, Outbox, Waiting};
use crate::load::{Answer, Load, Section};
use crate::names::ParcelId;
use crate::places::{Place, Reference};
use crate::reason::Reason;
use crate::seal::Seal;
use crate::settings::Settings;

/// A parcel that waits for its put or for an answer. All its batches may have been released already.
pub(super) struct UnderWay {
    seal: Seal,
    shares: BTreeMap<BrokerId, Vec<Section>>,
    answers: BTreeMap<BrokerId, Answer>,
    batches: Vec<Placed>,
    is_probe: bool,
    closed_at: Instant,
    deadline: Instant,
    /// No batch has an earlier `latest`.
    latest: Option<Instant>,
    /// Set once the put has succeeded in time.
    stored: Option<Stored>,
}

#[derive(Clone, Copy)]
struct Stored {
    /// Whether the put has left the loaders less time than it took itself.
    is_slow: bool,
    /// Until when the loaders can be trusted to have their sections.
    references_until: Instant,
}

/// A waiting batch, and its place in the parcel.
pub(super) struct Placed {
    pub(super) waiting: Waiting,
    /// The batch's loaders, without those that were absent when the parcel closed.
    pub(super) asked: Vec<BrokerId>,
    pub(super) section: u32,
    pub(super) position: u32,
}

impl UnderWay {
    pub(super) fn new(
        seal: Seal,
        shares: BTreeMap<BrokerId, Vec<Section>>,
        batches: Vec<Placed>,
        deadline: Instant,
        now: Instant,
    ) -> Self {
        let (is_probe, latest) = (batches.is_empty(), earliest(&batches));
        let answers = BTreeMap::new();
        Self { seal, shares, answers, batches, is_probe, closed_at: now, deadline, latest, stored: None }
    }

    pub(super) fn id(&self) -> ParcelId {
        self.seal.id
    }

    pub(super) fn is_probe(&self) -> bool {
        self.is_probe
    }

    pub(super) fn is_stored(&self) -> bool {
        self.stored.is_some()
    }

    pub(super) fn waiting(&self) -> usize {
        self.batches.len()
    }

    pub(super) fn is_late(&self, now: Instant) -> bool {
        now >= self.deadline && !is_injected(Bug::NoParcelDeadline)
    }

    /// Returns whether the deadline is so long past that this broker itself must have stalled. A miss then says nothing
    /// about the bucket or the loaders.
    pub(super) fn is_overlooked(&self, settings: &Settings, now: Instant) -> bool {
        now > self.deadline + settings.deadline / 2
    }

    pub(super) fn due(&self) -> Option<Instant> {
        let due = self.latest.map_or(self.deadline, |latest| latest.min(self.deadline));
        (!is_injected(Bug::NoParcelDeadline)).then_some(due)
    }

    pub(super) fn awaits(&self, loader: BrokerId) -> bool {
        self.is_stored() && self.silent_loaders().any(|silent| silent == loader)
    }

    pub(super) fn silent_loaders(&self) -> impl Iterator<Item = BrokerId> {
        self.shares.keys().copied().filter(|loader| !self.answers.contains_key(loader))
    }

    /// Returns whether the bucket has done its part. It has not if its put was slow, and no loader could make up for it.
    pub(super) fn is_bucket_good(&self) -> bool {
        let is_loaded = self.answers.values().any(|answer| *answer == Answer::Loaded);
        self.stored.is_some_and(|stored| !stored.is_slow || is_loaded || self.silent_loaders().next().is_none())
    }

    /// Handles the success of the put.
    pub(super) fn ask_loaders(&mut self, settings: &Settings, outbox: &mut Outbox, now: Instant) {
        let is_slow = now - self.closed_at > self.deadline - now;
        self.stored = Some(Stored { is_slow, references_until: now + settings.reference_life() });
        for (loader, sections) in &self.shares {
            let load = Load { seal: self.seal.clone(), sections: sections.clone() };
            outbox.push(Effect::Load { loader: *loader, load, deadline: self.deadline }, now);
        }
    }

    /// Notes an answer, and releases the batches whose loaders have all answered.
    pub(super) fn answered(&mut self, loader: BrokerId, answer: Answer, outbox: &mut Outbox, now: Instant) {
        self.answers.insert(loader, answer);
        let is_answered = |placed: &mut Placed| placed.asked.iter().all(|it| self.answers.contains_key(it));
        for placed in self.batches.extract_if(.., is_answered).collect::<Vec<_>>() {
            self.release_one(placed, Reason::Deadline, outbox, now);
        }
    }

    /// Releases the batches whose requests cannot wait any longer. The others go on waiting, so one client's short
    /// timeout costs no other client its parcel.
    pub(super) fn release_impatient(&mut self, outbox: &mut Outbox, now: Instant) {
        let is_over = |latest: Option<Instant>| latest.is_some_and(|latest| latest <= now);
        if is_over(self.latest) && !is_injected(Bug::NoParcelDeadline) {
            self.release(&|waiting| is_over(waiting.latest), Reason::ShortTimeout, outbox, now);
            self.latest = earliest(&self.batches);
        }
    }

    /// Releases some batches. `reason` is why they wait no longer for the loaders that have not answered.
    pub(super) fn release(
        &mut self,
        is_meant: &dyn Fn(&Waiting) -> bool,
        reason: Reason,
        outbox: &mut Outbox,
        now: Instant,
    ) {
        for placed in self.batches.extract_if(.., |placed| is_meant(&placed.waiting)).collect::<Vec<_>>() {
            self.release_one(placed, reason, outbox, now);
        }
    }

    fn release_one(&self, placed: Placed, reason: Reason, outbox: &mut Outbox, now: Instant) {
        let Placed { waiting, asked, section, position } = placed;
        let until = self.stored.map(|stored| stored.references_until).filter(|until| now < *until);
        let why_direct = |loader: &BrokerId| match self.answers.get(loader) {
            _ if !asked.contains(loader) => Some(Reason::LoaderAway),
            None => Some(reason),
            Some(Answer::Loaded) => until.is_none().then_some(Reason::Deadline),
            Some(Answer::Full) => Some(Reason::Memory),
            Some(Answer::Failed) => Some(Reason::LoadFailed),
            Some(Answer::Unable) => Some(Reason::LoaderAway),
        };
        outbox.release(&waiting, waiting.loaders.iter().find_map(why_direct), now);
        let Waiting { batch, mut loaders, charge, .. } = waiting;
        loaders.retain(|loader| why_direct(loader).is_none());
        if let Some(until) = until.filter(|_| !loaders.is_empty()) {
            let reference = Reference { parcel: self.id(), section, position, length: batch.len() as u32 };
            outbox.places.insert(Place { batch, _charge: charge, reference, loaders, released_at: now, until });
        }
    }
}

fn earliest(batches: &[Placed]) -> Option<Instant> {
    batches.iter().filter_map(|placed| placed.waiting.latest).min()
}
