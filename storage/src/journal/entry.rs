//! [`Entry`]: bytes in the journal, with the place where they belong. Integers are little-endian.
//!
//! ```text
//!  0        4     8        12          16      32    40            48            56         64
//!  | "FJE1" | crc | length | partition | topic | key | base offset | first index | position | bytes | zeros
//!                 |<- covered by the crc ------------------------------------------------------->|
//! ```
//! An entry begins at a multiple of 8, and can be checked without any other.

use bytes::{Buf, BufMut};
use flowstone_protocol::{Offset, PartitionId, RaftIndex, TopicId, TopicPartition};

use super::ENTRY_BYTES_MAX;
use super::key::Key;
use crate::segment::SEGMENT_BYTES_MAX;
use crate::segment::segment_name::SegmentName;
use crate::testing::injected_bugs::{Bug, is_injected};

const MAGIC: [u8; 4] = *b"FJE1";
const HEAD_BYTES: usize = 64;
/// Position in an entry from which its checksum covers it.
const COVERED_FROM: usize = 8;
const ALIGNMENT: usize = 8;

/// A segment of a log, under one key of that log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SegmentId {
    pub(crate) tp: TopicPartition,
    pub(crate) key: Key,
    pub(crate) name: SegmentName,
}

impl SegmentId {
    /// Returns the id that sorts before all others of a partition.
    pub(super) fn first_of(tp: TopicPartition) -> Self {
        Self { tp, key: Key(0), name: SegmentName::of_raft(Offset::new(i64::MIN), RaftIndex::new(0)) }
    }
}

/// Bytes that were appended to a segment at `position`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Entry<'a> {
    pub(crate) segment: SegmentId,
    pub(crate) position: u64,
    pub(crate) bytes: &'a [u8],
}

impl<'a> Entry<'a> {
    /// Returns the position in the segment after the entry's bytes.
    pub(crate) fn end(&self) -> u64 {
        self.position + self.bytes.len() as u64
    }

    /// Returns the space that the entry takes in the journal.
    pub(crate) fn stored_bytes(&self) -> u64 {
        (HEAD_BYTES + self.bytes.len()).next_multiple_of(ALIGNMENT) as u64
    }

    /// Appends the entry to `buffer`, which holds whole entries.
    pub(crate) fn encode(&self, buffer: &mut Vec<u8>) {
        let (start, SegmentId { tp, key, name }) = (buffer.len(), self.segment);
        buffer.put_slice(&MAGIC);
        buffer.put_u32_le(0);
        buffer.put_u32_le(u32::try_from(self.bytes.len()).expect("entries are small"));
        buffer.put_i32_le(tp.partition.get());
        buffer.put_u128_le(tp.topic.get());
        buffer.put_u64_le(key.0);
        buffer.put_i64_le(name.base_offset.get());
        buffer.put_u64_le(name.first_index.get());
        buffer.put_u64_le(self.position);
        buffer.put_slice(self.bytes);
        let crc = crc32fast::hash(&buffer[start + COVERED_FROM..]);
        buffer[start + MAGIC.len()..start + COVERED_FROM].copy_from_slice(&crc.to_le_bytes());
        buffer.resize(start + self.stored_bytes() as usize, 0);
    }

    /// Returns the entry with which `stored` begins; `None` if it begins with anything else.
    fn decode(stored: &'a [u8]) -> Option<Self> {
        let mut head = stored.get(..HEAD_BYTES)?.strip_prefix(&MAGIC)?;
        let (crc, length) = (head.get_u32_le(), head.get_u32_le());
        if u64::from(length) > ENTRY_BYTES_MAX {
            return None;
        }
        let whole = stored.get(..HEAD_BYTES + length as usize)?;
        let (partition, topic) = (PartitionId::new(head.get_i32_le()), TopicId::new(head.get_u128_le()));
        let key = Key(head.get_u64_le());
        let name = SegmentName::of_raft(Offset::new(head.get_i64_le()), RaftIndex::new(head.get_u64_le()));
        let position = head.get_u64_le();
        let is_valid = position <= SEGMENT_BYTES_MAX && crc32fast::hash(&whole[COVERED_FROM..]) == crc;
        let segment = SegmentId { tp: TopicPartition::new(topic, partition), key, name };
        is_valid.then_some(Self { segment, position, bytes: &whole[HEAD_BYTES..] })
    }
}

/// Returns the valid entries in the content of a journal file. Whatever lies between them is skipped: zeros, damage,
/// and the rest of an entry from the file's earlier use.
pub(crate) fn entries(mut stored: &[u8]) -> impl Iterator<Item = Entry<'_>> {
    std::iter::from_fn(move || {
        loop {
            if let Some(entry) = Entry::decode(stored) {
                stored = stored.get(entry.stored_bytes() as usize..).unwrap_or_default();
                return Some(entry);
            }
            stored = stored.get(ALIGNMENT..).filter(|_| !is_injected(Bug::StopReplayAtDamage))?;
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(number: u8, bytes: &[u8]) -> Entry<'_> {
        let tp = TopicPartition::new(TopicId::new(7), PartitionId::new(number.into()));
        let name = SegmentName::of_raft(Offset::new(100), RaftIndex::new(20));
        Entry { segment: SegmentId { tp, key: Key(9), name }, position: 4_000, bytes }
    }

    #[test]
    fn flipped_bit_costs_only_its_entry() {
        let all = [entry(0, b"first"), entry(1, b"the second entry"), entry(2, b"third")];
        let mut stored = Vec::new();
        all.iter().for_each(|entry| entry.encode(&mut stored));
        assert_eq!(entries(&stored).collect::<Vec<_>>(), all);
        let second = all[0].stored_bytes() as usize;
        for bit in 0..all[1].stored_bytes() as usize * 8 {
            let mut damaged = stored.clone();
            damaged[second + bit / 8] ^= 1 << (bit % 8);
            assert_eq!(entries(&damaged).collect::<Vec<_>>(), [all[0], all[2]], "bit {bit}");
        }
    }

    #[test]
    fn stored_format_is_read() {
        let stored = include_bytes!("../../../tests/fuzz/corpus/read_journal/three_entries");
        let last = entries(stored).nth(2).expect("three entries");
        let tp = TopicPartition::new(TopicId::new(5), PartitionId::new(2));
        let segment = SegmentId { tp, key: Key(9), name: SegmentName::of_raft(Offset::new(0), RaftIndex::new(2)) };
        assert_eq!(last, Entry { segment, position: 100, bytes: b"after a gap" });
    }

    #[test]
    fn entry_inside_a_valid_entry_is_only_its_bytes() {
        let (mut inner, mut stored) = (Vec::new(), Vec::new());
        entry(1, b"forged").encode(&mut inner);
        entry(0, &inner).encode(&mut stored);
        assert_eq!(entries(&stored).collect::<Vec<_>>(), [entry(0, &inner)]);
    }
}
