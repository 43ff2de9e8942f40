//! Encodes and decodes the fields of Kafka messages, according to the message version.
//!
//! Kafka has two encodings. In *flexible* versions, lengths are varints, and each structure ends with tagged fields
//! that a reader may skip.

mod reader;
mod value;
mod writer;

pub use reader::{DecodeError, DecodeReason, FREE_BYTES, Reader};
pub use value::{Fields, Value};
pub use writer::{EncodeError, EncodeReason, Writer};

/// Maximum length of a string in bytes, in both flexible and non-flexible versions of Kafka's messages.
const STRING_BYTES_MAX: usize = i16::MAX as usize;

/// A range of versions of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Versions {
    /// First version of the range.
    pub from: i16,
    /// Last version of the range; `i16::MAX` if there is no last version yet.
    pub to: i16,
}

impl Versions {
    /// The range that contains every version of a Kafka message.
    pub const ALL: Self = Self { from: 0, to: i16::MAX };

    /// Returns whether the range contains `version`.
    pub const fn contains(self, version: i16) -> bool {
        self.from <= version && version <= self.to
    }
}

/// Describes one field of a Kafka message: its name, and the message versions in which it exists or may be null.
#[derive(Clone, Copy, Debug)]
pub struct Field {
    /// Names of the structure and the field, as in `FetchPartition.fetch_offset`.
    pub name: &'static str,
    /// Versions of the Kafka message in which this field exists.
    pub versions: Versions,
    /// Versions in which the field may be null. Ignored unless the field is an `Option`.
    pub nullable: Versions,
}

/// Returns a lower bound on a structure's encoded size, given the versions and minimum size of each field. Counts only
/// the untagged fields that are present in every version.
pub const fn bytes_min(fields: &[(Versions, usize)]) -> usize {
    let (mut from, mut to) = (i16::MAX, 0);
    let mut at = 0;
    while at < fields.len() {
        let versions = fields[at].0;
        if versions.from < from {
            from = versions.from;
        }
        if versions.to > to {
            to = versions.to;
        }
        at += 1;
    }
    let mut bytes = 0;
    at = 0;
    while at < fields.len() {
        if fields[at].0.from == from && fields[at].0.to == to {
            bytes += fields[at].1;
        }
        at += 1;
    }
    // If array elements took no bytes, a short frame could claim an array of any length.
    assert!(bytes > 0, "an array's elements take no bytes");
    bytes
}
