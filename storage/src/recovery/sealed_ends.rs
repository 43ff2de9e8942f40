//! Finds where sealed segments end, from the last block of each one's index and without reading their batches.
//!
//! Each segment costs two small reads, so a log with very many of them asks several threads. Nothing is written here.

use std::path::Path;
use std::thread;

use flowstone_protocol::RaftIndex;

use crate::disk::{Disk, OpenMode};
use crate::error::OpenError;
use crate::segment::batch_index::{BLOCK_BYTES, BLOCK_SLOTS, Slot, blocks_of, decode_block};
use crate::segment::segment_name::SegmentName;

/// Number of segments that are worth a thread. The simulator's logs have fewer, so it stays deterministic.
const SEGMENTS_PER_THREAD_MIN: usize = 512;
/// Maximum number of threads for one log. After a restart of the machine they mostly wait for the disk.
const THREADS_MAX: usize = 8;

/// The end of a sealed segment whose index agrees with its file and with the next segment.
#[derive(Clone, Copy, Debug)]
pub(super) struct SealedEnd {
    pub(super) last_slot: Slot,
    /// Length of the segment's log file.
    pub(super) file_bytes: u64,
}

/// The segments of one log that is being opened.
#[derive(Clone, Copy)]
pub(super) struct SealedEnds<'a> {
    pub(super) disk: &'a dyn Disk,
    pub(super) dir: &'a Path,
    /// The last entry that the log's checkpoint covers.
    pub(super) applied: RaftIndex,
}

impl SealedEnds<'_> {
    /// Returns the end of the segment `name`. Returns `None` unless both conditions hold:
    ///
    /// - The checkpoint covers the whole segment.
    /// - The last index block is consistent with the length of the segment file and with `next`, the following segment.
    pub(super) fn read(self, name: SegmentName, next: SegmentName) -> Result<Option<SealedEnd>, OpenError> {
        if next.first_index > self.applied.next() || next.first_index <= name.first_index {
            return Ok(None);
        }
        let batches = (next.first_index.get() - name.first_index.get()) as usize;
        let Some(last_slot) = self.last_slot(name, batches) else { return Ok(None) };
        let path = name.log_path(self.dir);
        let file_bytes = self.disk.file_len(&path).map_err(OpenError::io("open", &path))?;
        let agrees = last_slot.end_position() <= file_bytes
            && last_slot.base_offset(name.base_offset).plus(last_slot.takes_offsets().into()) <= next.base_offset;
        Ok(agrees.then_some(SealedEnd { last_slot, file_bytes }))
    }

    /// Does [`Self::read`] for the segments `names` on several threads, if they are many. The results have the order of
    /// `names`. Where one is missing or `None`, the caller reads that segment itself, and so meets its error.
    pub(super) fn read_ahead(self, names: &[SegmentName]) -> Vec<Option<SealedEnd>> {
        let threads = (names.len() / SEGMENTS_PER_THREAD_MIN).min(THREADS_MAX);
        if threads < 2 {
            return Vec::new();
        }
        let (mut ends, each) = (vec![None; names.len()], names.len().div_ceil(threads));
        thread::scope(|scope| {
            for (part, ends) in ends.chunks_mut(each).enumerate() {
                let read = move || {
                    for (end, pair) in ends.iter_mut().zip(names[part * each..].windows(2)) {
                        *end = self.read(pair[0], pair[1]).ok().flatten();
                    }
                };
                // The part of a thread that cannot start stays `None`.
                drop(thread::Builder::new().name("open-segments".to_owned()).spawn_scoped(scope, read));
            }
        });
        ends
    }

    /// Returns the last entry of a segment's index, if that is intact and has exactly `batches` entries.
    fn last_slot(self, name: SegmentName, batches: usize) -> Option<Slot> {
        let (number, mut bytes) = (blocks_of(batches) - 1, [0; BLOCK_BYTES]);
        let index = self.disk.open(&name.index_path(self.dir), OpenMode::Read).ok()?;
        index.read_exact_at(&mut bytes, (number * BLOCK_BYTES) as u64).ok()?;
        let slots = decode_block(name, number as u32, &bytes)?;
        slots.last().copied().filter(|_| number * BLOCK_SLOTS + slots.len() == batches)
    }
}
