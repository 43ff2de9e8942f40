//! Reduces records to checksums, which do not depend on batches, compression or producers.

use std::hash::{BuildHasher, Hash, Hasher};
use std::ops::Range;
use std::sync::LazyLock;

use flowstone_schemas::wire::{KEY_HEADER, VALUE_HEADER};
use foldhash::quality::RandomState;
use siphasher::sip128::SipHasher24;

use super::named_schemas::NamedSchemas;

/// Each process has another seed, so a collision does not repeat.
static SEED: LazyLock<RandomState> = LazyLock::new(RandomState::default);
/// Bytes that a record takes in a batch besides its key, value and headers, about.
const RECORD_OVERHEAD: usize = 8;

/// What a comparison needs of one record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Sum {
    pub(super) offset: i64,
    /// Checksum of the timestamp, key, value and headers.
    pub(super) content: u64,
    /// Hash of the key, whose low half is the mark of an erasure. `None` for null, or if keys are not needed.
    pub(super) key: Option<u64>,
    pub(super) is_tombstone: bool,
}

/// The checksums of the committed records in a range of offsets.
#[derive(Debug, Default)]
pub(super) struct Sums {
    pub(super) records: Vec<Sum>,
    /// The offset after the range.
    pub(super) next: i64,
    /// Uncompressed size of the records.
    pub(super) bytes: usize,
    pub(super) with_keys: bool,
    pub(super) named_schemas: NamedSchemas,
}

impl Sums {
    /// Returns the records whose offsets are in `offsets`.
    pub(super) fn between(&self, offsets: Range<i64>) -> &[Sum] {
        let position = |offset| self.records.partition_point(|record| record.offset < offset);
        &self.records[position(offsets.start)..position(offsets.end)]
    }

    pub(super) fn add<'a>(
        &mut self,
        (offset, timestamp): (i64, i64),
        [key, value]: [Option<&[u8]>; 2],
        headers: impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)>,
    ) {
        let length = |bytes: Option<&[u8]>| bytes.map_or(0, <[u8]>::len);
        let mut hasher = SEED.build_hasher();
        (timestamp, key, value).hash(&mut hasher);
        self.bytes += RECORD_OVERHEAD + length(key) + length(value);

        let mut schema_of_key = None;
        let mut schema_of_value = None;
        for (name, content) in headers {
            (name, content).hash(&mut hasher);
            self.bytes += name.len() + length(content);
            if name == KEY_HEADER.as_bytes() {
                schema_of_key = content;
            } else if name == VALUE_HEADER.as_bytes() {
                schema_of_value = content;
            }
        }
        self.named_schemas.add_part(key, schema_of_key);
        self.named_schemas.add_part(value, schema_of_value);

        let key = if self.with_keys { key.map(hash_of_key) } else { None };
        self.records.push(Sum { offset, content: hasher.finish(), key, is_tombstone: value.is_none() });
    }
}

/// Returns the first 64 bits of the hash by which brokers know an erased key.
fn hash_of_key(key: &[u8]) -> u64 {
    u128::from_le_bytes(SipHasher24::new().hash(key).as_bytes()) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_part_of_a_record_changes_its_checksum() {
        let mut sums = Sums::default();
        let x = Some(&b"x"[..]);
        let empty = Some(&b""[..]);
        for timestamp in [1, 2] {
            for parts in [[x, None], [None, x], [x, empty], [empty, x], [x, x]] {
                for header in [None, Some((&b"h"[..], None)), Some((&b"h"[..], empty)), Some((&b"i"[..], empty))] {
                    sums.add((0, timestamp), parts, header.into_iter());
                }
            }
        }
        assert_eq!(std::collections::BTreeSet::from_iter(sums.records.iter().map(|sum| sum.content)).len(), 40);
    }
}
