//! The table in which a link finds the place of a released batch in its parcel.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use flowstone_protocol::BrokerId;
use flowstone_storage::injected_bugs::{Bug, is_injected};

use crate::memory::Charge;
use crate::names::ParcelId;

/// What an append carries in place of a batch's bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reference {
    /// The parcel that has the batch.
    pub parcel: ParcelId,
    /// Number of the section.
    pub section: u32,
    /// Position of the batch in the decrypted section.
    pub position: u32,
    /// Size of the batch.
    pub length: u32,
}

/// Released batches that a loader has, by their address and length. A checksum would not do as the key: a producer can
/// make two batches with the same one.
#[derive(Default)]
pub(crate) struct Places {
    places: HashMap<(usize, usize), Place>,
    /// No place expires earlier.
    due: Option<Instant>,
    /// No place was released earlier.
    oldest: Option<Instant>,
}

pub(crate) struct Place {
    /// Held so that no other batch can get this address.
    pub(crate) batch: Bytes,
    pub(crate) _charge: Charge,
    pub(crate) reference: Reference,
    /// The loaders that have answered, and have not got the reference yet.
    pub(crate) loaders: Vec<BrokerId>,
    pub(crate) released_at: Instant,
    pub(crate) until: Instant,
}

impl Places {
    pub(crate) fn insert(&mut self, place: Place) {
        self.due = Some(self.due.map_or(place.until, |due| due.min(place.until)));
        self.oldest.get_or_insert(place.released_at);
        self.places.insert(key(&place.batch), place);
    }

    /// Returns the batch's reference once for each loader. If Raft sends the batch again, the loader may have lost the
    /// parcel, and a second reference would fail like the first.
    pub(crate) fn take(&mut self, to: BrokerId, batch: &[u8]) -> Option<Reference> {
        let place = self.places.get_mut(&key(batch))?;
        let (at, reference) = (place.loaders.iter().position(|loader| *loader == to)?, place.reference);
        if !is_injected(Bug::RepeatReference) {
            place.loaders.swap_remove(at);
        }
        if place.loaders.is_empty() {
            self.places.remove(&key(batch));
        }
        Some(reference)
    }

    pub(crate) fn expire(&mut self, now: Instant) {
        if self.due.take_if(|due| *due <= now).is_some() && !is_injected(Bug::RepeatReference) {
            self.retain(|place| now < place.until);
        }
    }

    /// Drops the places that were released at least `age` ago.
    pub(crate) fn drop_old(&mut self, age: Duration, now: Instant) {
        if self.oldest.is_some_and(|oldest| oldest + age <= now) {
            self.retain(|place| now < place.released_at + age);
        }
    }

    pub(crate) fn due(&self) -> Option<Instant> {
        self.due.filter(|_| !self.is_empty())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.places.is_empty()
    }

    fn retain(&mut self, stays: impl Fn(&Place) -> bool) {
        self.places.retain(|_, place| stays(place));
        self.due = self.places.values().map(|place| place.until).min();
        self.oldest = self.places.values().map(|place| place.released_at).min();
    }
}

fn key(batch: &[u8]) -> (usize, usize) {
    (batch.as_ptr().addr(), batch.len())
}
