//! The call `parcels.load`, and its answer.

use std::ops::Range;

use bytes::Bytes;
use prost::Message;

use crate::names::ParcelId;
use crate::seal::{Seal, TAG_BYTES};

/// Number of batches at which a parcel closes. So it is also the maximum number of its sections.
pub(crate) const BATCHES_MAX: usize = 16_384;

/// Asks a loader to load some sections of a parcel. It holds the parcel's key, which `Debug` does not print.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Load {
    pub(crate) seal: Seal,
    /// In the order of the file, and without overlaps.
    pub(crate) sections: Vec<Section>,
}

/// Where a section is in its parcel. The length includes the tag.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct Section {
    #[prost(uint32, tag = "1")]
    pub(crate) number: u32,
    #[prost(uint32, tag = "2")]
    pub(crate) position: u32,
    #[prost(uint32, tag = "3")]
    pub(crate) length: u32,
}

/// The encoding of a [`Load`]. Field numbers never change.
#[derive(Clone, PartialEq, Message)]
struct Encoded {
    #[prost(bytes = "vec", tag = "1")]
    parcel: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    key: Vec<u8>,
    #[prost(message, repeated, tag = "3")]
    sections: Vec<Section>,
}

/// Maximum size of an encoded [`Load`]. A section takes at most 20 bytes. The rest is for fields of later releases.
const ENCODED_BYTES_MAX: usize = 32 * BATCHES_MAX;

impl Load {
    /// Returns the parcel's id.
    pub fn parcel(&self) -> ParcelId {
        self.seal.id
    }

    /// Encodes the call.
    pub fn to_bytes(&self) -> Bytes {
        let (parcel, key) = (self.seal.id.to_bytes().to_vec(), self.seal.key.to_vec());
        Encoded { parcel, key, sections: self.sections.clone() }.encode_to_vec().into()
    }

    /// Decodes the call. Returns `None` if it is malformed, or if its sections cannot be those of a parcel.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        if bytes.len() > ENCODED_BYTES_MAX {
            return None;
        }
        let Encoded { parcel, key, sections } = Encoded::decode(bytes).ok()?;
        let seal = Seal { id: ParcelId::from_slice(&parcel)?, key: key.try_into().ok()? };
        let is_valid = (1..=BATCHES_MAX).contains(&sections.len())
            && sections.iter().all(|section| section.length as usize >= TAG_BYTES)
            && sections.is_sorted_by(|a, b| a.range().end <= b.range().start);
        is_valid.then_some(Self { seal, sections })
    }
}

impl Section {
    pub(crate) fn range(&self) -> Range<u64> {
        u64::from(self.position)..u64::from(self.position) + u64::from(self.length)
    }
}

/// Returns the sections of each get. Neighbouring sections share one.
pub(crate) fn gets(sections: &[Section]) -> impl Iterator<Item = &[Section]> {
    sections.chunk_by(|a, b| a.range().end == b.range().start)
}

/// A loader's answer to a [`Load`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The loader has all its sections in memory.
    Loaded,
    /// The loader's memory for parcels is used up.
    Full,
    /// The loader could not get or open a section, or the call has failed.
    Failed,
    /// The loader has no `[parcels]`, or is of a release without parcels.
    Unable,
}

impl Answer {
    /// Returns the answer's number between brokers. It never changes.
    pub const fn code(self) -> u32 {
        match self {
            Self::Failed => 0,
            Self::Loaded => 1,
            Self::Full => 2,
            Self::Unable => 3,
        }
    }

    /// Returns the answer with this number. An unknown number is a failure.
    pub const fn from_code(code: u32) -> Self {
        match code {
            1 => Self::Loaded,
            2 => Self::Full,
            3 => Self::Unable,
            _ => Self::Failed,
        }
    }
}
