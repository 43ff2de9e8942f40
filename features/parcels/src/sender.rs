//! A broker's own parcels, from the first batch to the deletion.
//!
//! ```text
//!   offer --> open --time, size--> closed --pays--> put --> loads --all answers, deadline--> deleted
//!     |                              |               |        |
//!     `------- direct <--------------'---------------'        `--> released, with a place for each loader that has it
//! ```

mod closing;
mod under_way;

use std::time::Instant;

use bytes::Bytes;
use flowstone_protocol::{BrokerId, TopicId};

use self::closing::Gathered;
use self::under_way::UnderWay;
use crate::layout::Unsealed;
use crate::lines::Ticket;
use crate::load::{Answer, Load};
use crate::memory::{Charge, Memory};
use crate::names::ParcelId;
use crate::outages::Outages;
use crate::pace::Pace;
use crate::places::{Places, Reference};
use crate::reason::Reason;
use crate::seal::TAG_BYTES;
use crate::settings::Settings;

/// Memory that is counted for tracking a batch.
const TRACKING_BYTES: usize = 256;

/// Gathers the batches of all partitions that a broker leads, and decides when each may be proposed.
///
/// Its owner calls [`Self::poll`] whenever [`Self::due`] has come. Every input may make that earlier.
pub struct Sender {
    settings: Settings,
    pace: Pace,
    /// The parcels that are not put yet, oldest first. Only the last can be open.
    gathered: Vec<Gathered>,
    /// The parcels that wait for their put or for an answer, oldest first.
    under_way: Vec<UnderWay>,
    outages: Outages,
    memory: Memory,
    outbox: Outbox,
    tickets: u64,
    /// Number of parcels so far. Only an injected bug reads it.
    parcels: u128,
    is_stopped: bool,
}

/// A checked batch of a topic that asks for parcels.
#[derive(Clone, Copy, Debug)]
pub struct Offer<'a> {
    /// The batch's topic.
    pub topic: TopicId,
    /// The very `Bytes` that will be proposed. A copy would not be found by [`Sender::reference`].
    pub batch: &'a Bytes,
    /// The [loaders](crate::loaders) of the batch's partition, in any order.
    pub loaders: &'a [BrokerId],
    /// When half of the request's timeout is over, if it has one.
    pub latest: Option<Instant>,
}

/// What the owner of a [`Sender`] must do.
#[derive(Debug)]
pub enum Effect {
    /// Seal the parcel, put it with one attempt, and call [`Sender::put_ended`] exactly once.
    Put {
        /// The parcel.
        parcel: Unsealed,
        /// When the put has become useless.
        deadline: Instant,
    },
    /// Send the call `parcels.load`, and pass its result to [`Sender::answered`].
    Load {
        /// The broker to call.
        loader: BrokerId,
        /// The call.
        load: Load,
        /// When the answer has become useless.
        deadline: Instant,
    },
    /// Let a batch go on. This comes exactly once for each ticket.
    Release(Released),
    /// Delete a parcel. If that fails, the [`Sweep`](crate::Sweep) finds it.
    Delete(ParcelId),
}

/// A batch whose wait is over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Released {
    /// The result of [`Sender::offer`].
    pub ticket: Ticket,
    /// The batch's topic.
    pub topic: TopicId,
    /// Size of the batch.
    pub bytes: usize,
    /// Why a loader gets the batch's bytes; `None` if all have loaded it. A link may still send the bytes, for
    /// example to a follower that lags behind the commit.
    pub direct: Option<Reason>,
}

/// The state of a [`Sender`], for the health and for metrics.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// Whether the broker has stopped gathering because puts fail or are late.
    pub is_bucket_away: bool,
    /// The loaders that are not awaited, each with its last miss. If gets fail and puts do not, all loaders end up
    /// here.
    pub absent_loaders: Vec<(BrokerId, Answer)>,
    /// Memory of the broker's own parcels and their batches.
    pub memory_bytes: usize,
    /// Number of batches that are not released yet.
    pub waiting_batches: usize,
}

/// A batch that is not released yet.
struct Waiting {
    ticket: Ticket,
    topic: TopicId,
    batch: Bytes,
    /// Sorted. It includes the absent ones.
    loaders: Vec<BrokerId>,
    latest: Option<Instant>,
    charge: Charge,
}

/// What releases leave behind: effects for the owner, and places for the links.
#[derive(Default)]
struct Outbox {
    effects: Vec<Effect>,
    /// When the first of `effects` arose.
    since: Option<Instant>,
    places: Places,
}

impl Sender {
    /// Creates a sender. It gathers after its first interval with enough bytes.
    pub fn new(settings: Settings) -> Self {
        Self {
            settings,
            pace: Pace::default(),
            gathered: Vec::new(),
            under_way: Vec::new(),
            outages: Outages::default(),
            memory: Memory::default(),
            outbox: Outbox::default(),
            tickets: 0,
            parcels: 0,
            is_stopped: false,
        }
    }

    /// Changes the settings. Parcels that exist keep their times.
    pub fn configure(&mut self, settings: Settings) {
        self.settings = settings;
    }

    /// Adds a batch to the open parcel. The batch must then wait for the [release](Effect::Release) of its ticket.
    ///
    /// # Errors
    /// The reason why the batch goes directly, without a wait.
    pub fn offer(&mut self, offer: Offer<'_>, now: Instant) -> Result<Ticket, Reason> {
        self.check(&offer, now)?;
        let bytes = offer.batch.len() + TRACKING_BYTES + sealed_bytes(offer.batch);
        let charge = self.reserve(bytes, now).ok_or(Reason::Memory)?;
        self.tickets += 1;
        let (ticket, mut loaders) = (Ticket::new(self.tickets), offer.loaders.to_vec());
        loaders.sort_unstable();
        loaders.dedup();
        let Offer { topic, batch, latest, .. } = offer;
        let mut open = self.gathered.pop_if(|it| it.is_open(now)).unwrap_or_else(|| Gathered::new(&self.settings, now));
        open.add(Waiting { ticket, topic, batch: batch.clone(), loaders, latest, charge }, &self.settings, now);
        self.gathered.push(open);
        Ok(ticket)
    }

    /// Does what is due, and returns all effects since the last call. `random` fills its argument with the bits of a
    /// parcel's name or key. In a broker, it must be a source for cryptography.
    pub fn poll(&mut self, now: Instant, random: &mut dyn FnMut(&mut [u8])) -> Vec<Effect> {
        for parcel in &mut self.under_way {
            parcel.release_impatient(&mut self.outbox, now);
        }
        while let Some(at) = self.under_way.iter().position(|parcel| parcel.is_late(now)) {
            self.finish(at, Reason::Deadline, now);
        }
        while self.gathered.first().is_some_and(|parcel| !parcel.is_open(now)) {
            let parcel = self.gathered.remove(0);
            self.close(parcel, now, random);
        }
        if !self.is_stopped
            && let Some(loaders) = self.outages.take_probe(&self.settings, now)
        {
            self.probe(loaders, now, random);
        }
        self.outbox.places.expire(now);
        self.outbox.since = None;
        std::mem::take(&mut self.outbox.effects)
    }

    /// Returns when to call [`Self::poll`]. Returns `None` if nothing waits and nothing is away.
    pub fn due(&self) -> Option<Instant> {
        let closing = self.gathered.first().map(Gathered::closes_at);
        let probe = self.outages.due().filter(|_| !self.is_stopped);
        let own = [self.outbox.since, self.outbox.places.due(), closing, probe];
        own.into_iter().chain(self.under_way.iter().map(UnderWay::due)).flatten().min()
    }

    /// Takes the result of an [`Effect::Put`], also after its deadline.
    pub fn put_ended(&mut self, parcel: ParcelId, is_stored: bool, now: Instant) {
        let Some(at) = self.under_way.iter().position(|it| it.id() == parcel) else {
            return self.outbox.push(Effect::Delete(parcel), now);
        };
        let reason = if self.under_way[at].is_late(now) {
            Reason::Deadline
        } else if is_stored {
            return self.under_way[at].ask_loaders(&self.settings, &mut self.outbox, now);
        } else {
            Reason::PutFailed
        };
        self.finish(at, reason, now);
        // A put that has failed may have stored the file all the same.
        self.outbox.push(Effect::Delete(parcel), now);
    }

    /// Takes the result of an [`Effect::Load`]. Ignores it if the parcel's deadline has been handled.
    pub fn answered(&mut self, parcel: ParcelId, loader: BrokerId, answer: Answer, now: Instant) {
        let Some(at) = self.under_way.iter().position(|it| it.id() == parcel && it.awaits(loader)) else { return };
        if !self.under_way[at].is_overlooked(&self.settings, now) {
            self.outages.count_loader(loader, answer, &self.settings, now);
        }
        self.under_way[at].answered(loader, answer, &mut self.outbox, now);
        if self.under_way[at].silent_loaders().next().is_none() {
            self.finish(at, Reason::Deadline, now);
        }
    }

    /// Returns the reference to send to `to` in place of `batch`, which is found by its address and length. Returns
    /// one only if `to` has loaded the batch, and only once.
    pub fn reference(&mut self, to: BrokerId, batch: &[u8]) -> Option<Reference> {
        self.outbox.places.take(to, batch)
    }

    /// Returns whether [`Self::reference`] can return anything.
    pub fn has_places(&self) -> bool {
        !self.outbox.places.is_empty()
    }

    /// Releases the waiting batches of a topic that no longer asks for parcels.
    pub fn release_topic(&mut self, topic: TopicId, now: Instant) {
        self.withdraw(&|waiting| waiting.topic == topic, now);
    }

    /// Releases all waiting batches, and gathers and probes no more.
    pub fn stop(&mut self, now: Instant) {
        self.is_stopped = true;
        self.withdraw(&|_| true, now);
    }

    /// Returns the present state.
    pub fn status(&self) -> Status {
        let gathered = self.gathered.iter().map(Gathered::waiting);
        Status {
            is_bucket_away: self.outages.is_bucket_away(),
            absent_loaders: self.outages.absent().collect(),
            memory_bytes: self.memory.used(),
            waiting_batches: gathered.chain(self.under_way.iter().map(UnderWay::waiting)).sum(),
        }
    }

    /// Counts a batch, and checks that it is worth a wait.
    fn check(&mut self, offer: &Offer<'_>, now: Instant) -> Result<(), Reason> {
        if self.is_stopped {
            return Err(Reason::Withdrawn);
        }
        if offer.loaders.is_empty() {
            return Err(Reason::NoLoader);
        }
        let open = self.gathered.last().filter(|parcel| parcel.is_open(now));
        let objection = self.pace.count(offer.batch.len(), offer.loaders, &self.settings, now);
        if let (Some(reason), None) = (objection, open) {
            return Err(reason);
        }
        self.outages.need(offer.loaders, now);
        if self.outages.is_bucket_away() {
            return Err(Reason::BucketAway);
        }
        if offer.loaders.iter().all(|loader| self.outages.is_absent(*loader)) {
            return Err(Reason::LoaderAway);
        }
        let loaded_by = open.map_or(now + self.settings.gather, Gathered::closes_at) + self.settings.carrying();
        if offer.latest.is_some_and(|latest| latest <= loaded_by) { Err(Reason::ShortTimeout) } else { Ok(()) }
    }

    /// Reserves memory for a batch. If there is too little, the places go that no link has asked for in time. Then the
    /// oldest closed parcel is released early. Its sealed copy counts until the store has dropped it, so that may not
    /// suffice.
    fn reserve(&mut self, bytes: usize, now: Instant) -> Option<Charge> {
        let others_max = self.settings.half_of_memory().checked_sub(bytes)?;
        if self.memory.used() > others_max {
            self.outbox.places.drop_old(self.settings.gather, now);
        }
        if self.memory.used() > others_max
            && let Some(oldest) = self.under_way.iter_mut().find(|parcel| parcel.waiting() > 0)
        {
            oldest.release(&|_| true, Reason::Memory, &mut self.outbox, now);
        }
        (self.memory.used() <= others_max).then(|| self.memory.charge(bytes))
    }

    fn withdraw(&mut self, is_meant: &dyn Fn(&Waiting) -> bool, now: Instant) {
        for parcel in &mut self.under_way {
            parcel.release(is_meant, Reason::Withdrawn, &mut self.outbox, now);
        }
        for parcel in &mut self.gathered {
            parcel.release(is_meant, Reason::Withdrawn, &mut self.outbox, now);
        }
        self.gathered.retain(|parcel| parcel.waiting() > 0);
    }

    /// Ends a parcel: releases the batches that still wait, and counts the misses.
    fn finish(&mut self, at: usize, reason: Reason, now: Instant) {
        let mut parcel = self.under_way.remove(at);
        parcel.release(&|_| true, reason, &mut self.outbox, now);
        if !parcel.is_overlooked(&self.settings, now) {
            let is_bucket_good = parcel.is_bucket_good();
            self.outages.count_bucket(is_bucket_good, parcel.is_probe(), &self.settings, now);
            if is_bucket_good {
                for loader in parcel.silent_loaders() {
                    self.outages.count_loader(loader, Answer::Failed, &self.settings, now);
                }
            }
        }
        // Otherwise `put_ended` deletes it: a delete must not overtake the put.
        if parcel.is_stored() {
            self.outbox.push(Effect::Delete(parcel.id()), now);
        }
    }
}

impl Outbox {
    fn push(&mut self, effect: Effect, now: Instant) {
        self.since.get_or_insert(now);
        self.effects.push(effect);
    }

    fn release(&mut self, waiting: &Waiting, direct: Option<Reason>, now: Instant) {
        let Waiting { ticket, topic, .. } = *waiting;
        self.push(Effect::Release(Released { ticket, topic, bytes: waiting.batch.len(), direct }), now);
    }
}

/// Returns the most that a batch adds to its sealed parcel.
fn sealed_bytes(batch: &Bytes) -> usize {
    batch.len() + TAG_BYTES
}
