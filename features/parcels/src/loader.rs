//! A broker's memory of the parcels that other brokers have asked it to load.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::{Duration, Instant};

use bytes::Bytes;
use flowstone_storage::injected_bugs::{Bug, is_injected};

use crate::load::{Answer, Load, gets};
use crate::memory::{Charge, Memory};
use crate::names::ParcelId;
use crate::places::Reference;
use crate::settings::Settings;

/// Size up to which a batch is copied out of its section, so that it does not keep megabytes in memory.
const COPY_BYTES_MAX: usize = 2 << 10;

/// Keeps loaded sections until references have used them up, or until they expire.
///
/// A load takes three steps, so that no lock is held during the gets or the decryption: [`Self::begin`],
/// [`Loading::open`] and [`Self::keep`].
pub struct Loader {
    bytes_max: usize,
    keep: Duration,
    memory: Memory,
    sections: BTreeMap<(ParcelId, u32), Kept>,
}

struct Kept {
    batches: Bytes,
    /// Size of the batches that no reference has named yet. Each batch is named at most once.
    unused_bytes: usize,
    until: Instant,
}

/// A load for which memory is reserved. Dropping it frees that memory.
#[derive(Debug)]
pub struct Loading {
    load: Load,
    charge: Charge,
}

/// The checked and decrypted sections of a load.
pub struct Opened {
    parcel: ParcelId,
    sections: Vec<(u32, Bytes)>,
}

impl Loader {
    /// Creates a loader without sections.
    pub fn new(settings: &Settings) -> Self {
        let (bytes_max, keep) = (settings.half_of_memory(), settings.keep);
        Self { bytes_max, keep, memory: Memory::default(), sections: BTreeMap::new() }
    }

    /// Reserves memory for the results of a load's gets, and for their decrypted copy.
    ///
    /// # Errors
    /// [`Answer::Full`] if that would exceed the limit.
    pub fn begin(&mut self, load: Load) -> Result<Loading, Answer> {
        let bytes = 2 * load.sections.iter().map(|section| u64::from(section.length)).sum::<u64>();
        if bytes > self.bytes_max.saturating_sub(self.memory.used()) as u64 {
            return Err(Answer::Full);
        }
        Ok(Loading { load, charge: self.memory.charge(bytes as usize) })
    }

    /// Keeps the sections of a load. Only now may the broker answer [`Answer::Loaded`].
    pub fn keep(&mut self, opened: Opened, now: Instant) {
        for (number, batches) in opened.sections.into_iter().filter(|(_, batches)| !batches.is_empty()) {
            let kept = Kept { unused_bytes: batches.len(), batches, until: now + self.keep };
            self.sections.insert((opened.parcel, number), kept);
        }
    }

    /// Returns the batch that a reference names. Returns `None` if its section is gone or does not have that range.
    /// The caller must then drop all entries of that append, so that Raft sends the bytes.
    pub fn resolve(&mut self, reference: &Reference) -> Option<Bytes> {
        let (key, length) = ((reference.parcel, reference.section), reference.length as usize);
        let Some(kept) = self.sections.get_mut(&key) else {
            return is_injected(Bug::AcceptLostReference).then(|| vec![0; length].into());
        };
        let start = reference.position as usize;
        let batch = kept.batches.get(start..start.checked_add(length)?)?;
        let batch =
            if length <= COPY_BYTES_MAX { Bytes::copy_from_slice(batch) } else { kept.batches.slice_ref(batch) };
        kept.unused_bytes = kept.unused_bytes.saturating_sub(length);
        if kept.unused_bytes == 0 {
            self.sections.remove(&key);
        }
        Some(batch)
    }

    /// Drops the sections whose time is over.
    pub fn expire(&mut self, now: Instant) {
        self.sections.retain(|_, kept| now < kept.until);
    }

    /// Returns when to call [`Self::expire`]. Returns `None` if no section is kept.
    pub fn due(&self) -> Option<Instant> {
        self.sections.values().map(|kept| kept.until).min()
    }

    /// Returns the memory of running loads, and of all sections of which a slice still exists.
    pub fn memory_bytes(&self) -> usize {
        self.memory.used()
    }
}

impl Loading {
    /// Returns the ranges of the parcel to get. None is empty.
    pub fn ranges(&self) -> Vec<Range<u64>> {
        gets(&self.load.sections).map(|run| run[0].range().start..run[run.len() - 1].range().end).collect()
    }

    /// Checks and decrypts the sections. `parts` has the bytes of each of [`Self::ranges`].
    ///
    /// # Errors
    /// [`Answer::Failed`] if any section is not as its sender has sealed it.
    pub fn open(mut self, parts: &[Bytes]) -> Result<Opened, Answer> {
        let mut sections = Vec::with_capacity(self.load.sections.len());
        let mut parts = parts.iter();
        for run in gets(&self.load.sections) {
            let mut rest: &[u8] = parts.next().ok_or(Answer::Failed)?;
            for section in run {
                let sealed = rest.split_off(..section.length as usize).ok_or(Answer::Failed)?;
                let batches = self.load.seal.open(section.number, sealed).ok_or(Answer::Failed)?;
                sections.push((section.number, self.charge.split_off(sealed.len()).attach(batches)));
            }
        }
        Ok(Opened { parcel: self.load.parcel(), sections })
    }
}
