//! [`Entry`]: the place of a key's last record in one batch. [`Wanted`]: a search for a key's entries.

use std::ops::Range;

use flowstone_protocol::Offset;
pub(crate) use flowstone_storage::KeyHash;

pub(crate) const ENTRY_BYTES: usize = 24;
/// An offset above all others.
pub(crate) const OFFSET_MAX: Offset = Offset::new(i64::MAX);

/// A hash, then the offset times two, plus one for a tombstone. The number is big-endian, so that the order of the
/// bytes is the order by hash and offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Entry(pub(crate) [u8; ENTRY_BYTES]);

impl Entry {
    pub(crate) fn new(hash: KeyHash, offset: Offset, is_tombstone: bool) -> Self {
        let number = (offset.get().max(0) as u64) << 1 | u64::from(is_tombstone);
        let mut bytes = [0; ENTRY_BYTES];
        bytes[..16].copy_from_slice(&hash.0);
        bytes[16..].copy_from_slice(&number.to_be_bytes());
        Self(bytes)
    }

    pub(crate) fn hash(self) -> KeyHash {
        let [hash @ .., _, _, _, _, _, _, _, _] = self.0;
        KeyHash(hash)
    }

    pub(crate) fn offset(self) -> Offset {
        let [.., a, b, c, d, e, f, g, h] = self.0;
        Offset::new((u64::from_be_bytes([a, b, c, d, e, f, g, h]) >> 1) as i64)
    }

    pub(crate) fn is_tombstone(self) -> bool {
        self.0[ENTRY_BYTES - 1] & 1 == 1
    }

    /// Returns whether the record has a value, and is kept by a log that begins at `log_start`.
    pub(crate) fn is_live(self, log_start: Offset) -> bool {
        !self.is_tombstone() && self.offset() >= log_start
    }
}

/// A search for the first or last entries of one key within a range of offsets.
#[derive(Clone, Debug)]
pub(crate) struct Wanted {
    pub(crate) hash: KeyHash,
    pub(crate) offsets: Range<Offset>,
    pub(crate) is_newest_first: bool,
    pub(crate) count_max: usize,
}

impl Wanted {
    pub(crate) fn newest(hash: KeyHash) -> Self {
        Self { hash, offsets: Offset::ZERO..OFFSET_MAX, is_newest_first: true, count_max: 1 }
    }

    pub(crate) fn first_in(hash: KeyHash, offsets: Range<Offset>) -> Self {
        Self { hash, offsets, is_newest_first: false, count_max: 1 }
    }

    /// Returns the range in which the wanted entries lie. Its end is never below its start.
    pub(crate) fn entries(&self) -> Range<Entry> {
        let Range { start, end } = self.offsets;
        Entry::new(self.hash, start, false)..Entry::new(self.hash, end.max(start), false)
    }

    /// Adds ascending `entries` to `found` in the wanted order, until it has enough.
    pub(crate) fn take(&self, entries: impl DoubleEndedIterator<Item = Entry>, found: &mut Vec<Entry>) {
        let missing = self.count_max - found.len();
        if self.is_newest_first {
            found.extend(entries.rev().take(missing));
        } else {
            found.extend(entries.take(missing));
        }
    }
}
