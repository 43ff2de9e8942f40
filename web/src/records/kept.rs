//! Fetched batches that a read will need again.
//!
//! Brokers send whole batches, and a window or a page mostly ends inside one. Without these, each would fetch and
//! decompress that batch once more. They have memory of their own, so keeping them never makes a read fail.

use std::collections::BTreeMap;
use std::ops::Range;

use flowstone_client::RecordBatch;

use super::slots::{Slot, Slots};

const KIB: usize = 1 << 10;
const TOTAL_BYTES: usize = 128 << 20;

pub(super) fn budget() -> Slots {
    Slots::new("KiB of kept batches", TOTAL_BYTES / KIB)
}

/// All records that a reader gets of a range of offsets.
pub(super) struct Piece {
    pub(super) batch: RecordBatch,
    /// Whether its transactions may still have been open, in a read that marks records.
    pub(super) is_undecided: bool,
    /// Whether it shares no memory with a connection.
    is_detached: bool,
}

/// Pieces of one topic.
pub(super) struct Kept {
    /// By partition and end offset.
    pieces: BTreeMap<(i32, i64), Piece>,
    bytes: usize,
    space: Slot,
}

impl Piece {
    pub(super) fn new(batch: RecordBatch, is_undecided: bool) -> Self {
        Self { batch, is_undecided, is_detached: false }
    }

    pub(super) fn offsets(&self) -> Range<i64> {
        self.batch.start_offset()..self.batch.next_offset()
    }

    pub(super) fn has_any_of(&self, offsets: &Range<i64>) -> bool {
        self.offsets().start.max(offsets.start) < self.offsets().end.min(offsets.end)
    }

    pub(super) fn memory_bytes(&self) -> usize {
        size_of::<Self>() + self.batch.memory_bytes()
    }

    /// Returns the index of the first record at or after `offset`.
    pub(super) fn index_of(&self, offset: i64) -> usize {
        let (mut low, mut high) = (0, self.batch.len());
        while low < high {
            let middle = low.midpoint(high);
            match self.batch.get(middle).is_some_and(|record| record.offset() < offset) {
                true => low = middle + 1,
                false => high = middle,
            }
        }
        low
    }
}

impl Kept {
    pub(super) fn new(space: Slot) -> Self {
        Self { pieces: BTreeMap::new(), bytes: 0, space }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Takes or frees memory, so that there is enough for the pieces and `more_bytes`. Returns whether that fits.
    pub(super) fn reserve(&mut self, more_bytes: usize) -> bool {
        self.space.resize((self.bytes + more_bytes).div_ceil(KIB)).is_ok()
    }

    /// The caller has reserved the memory.
    pub(super) fn insert(&mut self, piece: Piece) {
        self.bytes += piece.memory_bytes();
        let replaced = self.pieces.insert((piece.batch.partition(), piece.offsets().end), piece);
        self.bytes -= replaced.as_ref().map_or(0, Piece::memory_bytes);
    }

    /// Returns the offsets of the first piece that ends after `offset`.
    pub(super) fn next(&self, partition: i32, offset: i64) -> Option<Range<i64>> {
        let later = (partition, offset.saturating_add(1))..=(partition, i64::MAX);
        self.pieces.range(later).next().map(|(_, piece)| piece.offsets())
    }

    /// Removes the piece that has `offset`, and returns it.
    pub(super) fn take(&mut self, partition: i32, offset: i64) -> Option<Piece> {
        let offsets = self.next(partition, offset).filter(|offsets| offsets.contains(&offset))?;
        let piece = self.pieces.remove(&(partition, offsets.end))?;
        self.bytes -= piece.memory_bytes();
        Some(piece)
    }

    /// Copies each piece out of its connection's buffer, so that it holds only the memory that it counts.
    pub(super) fn detach(&mut self) {
        for piece in self.pieces.values_mut().filter(|piece| !piece.is_detached) {
            piece.batch.detach();
            piece.is_detached = true;
        }
    }

    /// Drops the pieces of a partition that have none of these `offsets`.
    pub(super) fn retain(&mut self, partition: i32, offsets: &Range<i64>) {
        let all = (partition, i64::MIN)..=(partition, i64::MAX);
        for (_, piece) in self.pieces.extract_if(all, |_, piece| !piece.has_any_of(offsets)) {
            self.bytes -= piece.memory_bytes();
        }
        self.reserve(0);
    }
}
