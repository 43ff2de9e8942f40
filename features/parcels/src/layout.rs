//! Who loads a batch, and where the batch lies in its parcel.
//!
//! A parcel has one section for each set of loaders, and neither a header nor an index:
//!
//! ```text
//!   | batch | batch | tag | batch | tag | batch | batch | batch | tag |
//!   |--- loaders 2, 3 ----|--- 2, 4 ----|---------- 3, 4 -------------|
//! ```

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use flowstone_protocol::BrokerId;

use crate::load::{Section, gets};
use crate::memory::{Charge, Memory};
use crate::names::ParcelId;
use crate::seal::{Seal, TAG_BYTES};

/// Returns the loaders of a partition: those of its live in-sync replicas that are in another rack than the leader. A
/// broker without a rack neither has loaders nor is one.
pub fn loaders<'a>(
    own_rack: Option<&str>,
    live_in_sync: impl IntoIterator<Item = (BrokerId, Option<&'a str>)>,
) -> Vec<BrokerId> {
    let Some(own) = own_rack.filter(|rack| !rack.is_empty()) else { return Vec::new() };
    let is_other = |rack: &str| !rack.is_empty() && rack != own;
    live_in_sync.into_iter().filter(|(_, rack)| rack.is_some_and(is_other)).map(|(broker, _)| broker).collect()
}

/// The sections of a parcel that is being closed, by their sorted loaders.
#[derive(Default)]
pub(crate) struct Layout {
    numbers: BTreeMap<Vec<BrokerId>, usize>,
    sections: Vec<Draft>,
}

#[derive(Default)]
struct Draft {
    batches: Vec<Bytes>,
    bytes: usize,
}

impl Layout {
    /// Adds a batch. Returns the number of its section, and its position in that section.
    pub(crate) fn add(&mut self, loaders: Vec<BrokerId>, batch: Bytes) -> (u32, u32) {
        let number = *self.numbers.entry(loaders).or_insert_with(|| {
            self.sections.push(Draft::default());
            self.sections.len() - 1
        });
        let draft = &mut self.sections[number];
        let position = draft.bytes;
        draft.bytes += batch.len();
        draft.batches.push(batch);
        (number as u32, position as u32)
    }

    /// Returns the size of all batches.
    pub(crate) fn bytes(&self) -> usize {
        self.sections.iter().map(|draft| draft.bytes).sum()
    }

    /// Returns the sections of each loader.
    pub(crate) fn shares(&self) -> BTreeMap<BrokerId, Vec<Section>> {
        let mut shares = BTreeMap::<_, Vec<_>>::new();
        let mut position = 0;
        for (loaders, number) in &self.numbers {
            let length = (self.sections[*number].bytes + TAG_BYTES) as u32;
            let section = Section { number: *number as u32, position, length };
            loaders.iter().for_each(|loader| shares.entry(*loader).or_default().push(section));
            position += length;
        }
        shares
    }

    /// Returns the number of gets that all loaders need together.
    pub(crate) fn gets(&self) -> usize {
        self.shares().values().map(|sections| gets(sections).count()).sum()
    }

    pub(crate) fn finish(mut self, seal: Seal, memory: &Memory) -> Unsealed {
        let bytes = self.bytes() + self.sections.len() * TAG_BYTES;
        let take = |number: usize| (number as u32, std::mem::take(&mut self.sections[number].batches));
        let sections = self.numbers.into_values().map(take).collect();
        Unsealed { seal, sections, bytes, charge: memory.charge(bytes) }
    }
}

/// A closed parcel. Sealing copies and encrypts megabytes, so it is done outside of the [`Sender`](crate::Sender).
pub struct Unsealed {
    seal: Seal,
    /// The number and the batches of each section, in the order of the file.
    sections: Vec<(u32, Vec<Bytes>)>,
    bytes: usize,
    charge: Charge,
}

impl Unsealed {
    /// Returns the parcel's id.
    pub fn id(&self) -> ParcelId {
        self.seal.id
    }

    /// Returns whether the parcel only tests the bucket and the loaders, and has no records.
    pub fn is_probe(&self) -> bool {
        self.bytes == TAG_BYTES
    }

    /// Returns the file. It counts as the sender's memory until its last clone is dropped.
    pub fn seal(self) -> Bytes {
        let mut file = Vec::with_capacity(self.bytes);
        for (number, batches) in &self.sections {
            let start = file.len();
            batches.iter().for_each(|batch| file.extend_from_slice(batch));
            self.seal.close(*number, &mut file, start);
        }
        self.charge.attach(file)
    }
}

impl fmt::Debug for Unsealed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Unsealed({}, {} bytes)", self.seal.id, self.bytes)
    }
}
