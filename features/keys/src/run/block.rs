//! The bytes of a run's blocks, and the shape of their tree.
//!
//! ```text
//!   | entries | zeros | number: u64 | count: u16 | level: u16 | crc: u32 |
//! ```

use bytes::{Buf, BufMut};
use flowstone_storage::injected_bugs::{Bug, is_injected};

use super::{Fault, damaged};
use crate::entry::{ENTRY_BYTES, Entry};

const TRAILER_BYTES: usize = 16;

/// What all blocks of a run have in common.
#[derive(Clone, Copy, Debug)]
pub(super) struct Layout {
    /// A random number. Checksums begin with it, so that a block of another run is taken for damage.
    pub(super) id: u64,
    /// Number of entries in a full block; at least 2.
    pub(super) block_entries: u16,
}

/// A block that has passed its checks.
#[derive(Debug)]
pub(super) struct Block<'a> {
    pub(super) level: u16,
    pub(super) entries: &'a [[u8; ENTRY_BYTES]],
}

impl Layout {
    pub(super) fn block_bytes(self) -> usize {
        usize::from(self.block_entries) * ENTRY_BYTES + TRAILER_BYTES
    }

    /// Returns the number of levels, of blocks and of entries in the root, for a run with `entries` entries.
    pub(super) fn shape(self, entries: u64) -> (u16, u64, usize) {
        let width = u64::from(self.block_entries);
        let (mut levels, mut blocks, mut on_level) = (0, 0, entries);
        loop {
            on_level = on_level.div_ceil(width);
            (levels, blocks) = (levels + 1, blocks + on_level);
            if on_level <= width {
                return (levels, blocks, on_level as usize);
            }
        }
    }

    /// Returns the number of blocks in a full subtree whose highest block has this level.
    pub(super) fn subtree_blocks(self, level: u16) -> u64 {
        (0..level).fold(1, |blocks, _| 1 + blocks * u64::from(self.block_entries))
    }

    pub(super) fn encode(self, number: u64, level: u16, entries: &[Entry], into: &mut Vec<u8>) {
        let start = into.len();
        for entry in entries {
            into.extend_from_slice(&entry.0);
        }
        into.resize(start + self.block_bytes() - TRAILER_BYTES, 0);
        into.put_u64_le(number);
        into.put_u16_le(entries.len() as u16);
        into.put_u16_le(level);
        into.put_u32_le(self.checksum(&into[start..]));
    }

    /// Checks the block `number`. `bytes` must have the size of a block.
    pub(super) fn decode(self, number: u64, bytes: &[u8]) -> Result<Block<'_>, Fault> {
        let (entries, mut trailer) = bytes.split_at(bytes.len() - TRAILER_BYTES);
        let (found, count, level) = (trailer.get_u64_le(), trailer.get_u16_le(), trailer.get_u16_le());
        let is_intact =
            trailer.get_u32_le() == self.checksum(&bytes[..bytes.len() - 4]) || is_injected(Bug::TrustDamagedRuns);
        match entries.as_chunks().0.get(..usize::from(count)) {
            Some(entries) if is_intact && found == number && count > 0 => Ok(Block { level, entries }),
            _ => Err(damaged(format!("block {number} has a wrong checksum or place"))),
        }
    }

    fn checksum(self, bytes: &[u8]) -> u32 {
        let mut hasher = crc32fast::Hasher::new_with_initial(self.id as u32);
        hasher.update(bytes);
        hasher.finalize()
    }
}
