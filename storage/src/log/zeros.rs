//! Writes zeros after the end of a log. A small append that overwrites them is flushed faster than one that grows the
//! file.

use std::io::{self, IoSlice};
use std::ops::Range;

use super::Log;
use super::reserve::ZERO_AHEAD_BYTES_MIN;
use crate::disk::DiskFile;
use crate::segment::batch_index::BLOCK_BYTES;
use crate::segment::walk::ZEROS;

/// Number of unflushed bytes from which appends write no zeros. A busy log would otherwise write every byte of the
/// file twice: first as a zero, then as data.
const LARGE_GROUP_BYTES: u64 = 128 << 10;
/// Zeros take at most this part of the log's share of the disk, because a whole share may be allocated after them.
const SHARE_PARTS: u64 = 4;
/// Maximum number of zeros in one write. Linux may cache a whole write as one large page (a folio). Each later flush of
/// a small append then visits all blocks of that page.
const PIECE_BYTES: u64 = 64 << 10;
const _: () = assert!(PIECE_BYTES <= ZEROS.len() as u64);

impl Log {
    /// Returns the position up to which the active segment file should be filled with zeros, after a write of
    /// `run_bytes` bytes that ends at byte `end`. Returns `end` if no zeros are needed.
    pub(super) fn zeros_wanted(&mut self, end: u64, run_bytes: u64) -> u64 {
        let is_large = self.flushes.active_bytes() + run_bytes >= LARGE_GROUP_BYTES;
        self.small_bytes = if is_large { 0 } else { self.small_bytes.saturating_add(run_bytes as u32) };
        // A log that uses the journal does not wait for the flush of its segment.
        if end <= self.active.zeroed_to || is_large || self.used_journal || self.config.zero_ahead_bytes == 0 {
            return end;
        }
        let most = self.config.zero_ahead_bytes;
        // A single small entry between large ones, such as a transaction's marker, gets few zeros.
        let ahead = end.min(self.small_bytes.into()).clamp(ZERO_AHEAD_BYTES_MIN.min(most), most);
        let wanted = (end + ahead).next_multiple_of(BLOCK_BYTES as u64).min(self.segment_bytes().max(end));
        if wanted <= self.active.allocated_to {
            return wanted;
        }
        // Zeros are optional: if there is no disk space for them, the write must still succeed.
        let Ok(available) = self.disk.available_bytes(&self.dir) else { return end };
        let wanted = wanted.min(end + self.share_of(available) / SHARE_PARTS);
        if wanted > self.active.allocated_to.max(end)
            && self.allocate_disk_space(wanted, self.config.headroom_on(&*self.disk)).is_err()
        {
            return end;
        }
        wanted
    }
}

/// Writes `parts` at `position`, and fills the range `zeros` with zeros. That range must begin where `parts` end.
pub(crate) fn write_with_zeros(
    file: &dyn DiskFile,
    mut parts: Vec<IoSlice<'_>>,
    position: u64,
    zeros: Range<u64>,
) -> io::Result<()> {
    let mut pieces = pieces(zeros);
    parts.extend(pieces.next().map(|(_, piece)| IoSlice::new(piece)));
    file.write_vectored_at(&parts, position)?;
    pieces.try_for_each(|(at, piece)| file.write_at(piece, at))
}

/// Cuts a range of zeros at the multiples of [`PIECE_BYTES`]. Returns the position and the bytes of each piece.
fn pieces(mut zeros: Range<u64>) -> impl Iterator<Item = (u64, &'static [u8])> {
    std::iter::from_fn(move || {
        let at = zeros.start;
        zeros.start = (at + 1).next_multiple_of(PIECE_BYTES).min(zeros.end);
        (at < zeros.end).then(|| (at, &ZEROS[..(zeros.start - at) as usize]))
    })
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use super::*;
    use crate::disk::OpenMode;
    use crate::testing::sim_disk::{Operation, SimDisk};

    const PATH: &str = "/log/segment";

    fn file_of_ones(sim: &SimDisk) -> Arc<dyn DiskFile> {
        let disk = sim.shared();
        disk.create_dir_all(Path::new("/log")).expect("a folder");
        let file = disk.open(Path::new(PATH), OpenMode::CreateNew).expect("created");
        file.write_at(&vec![1; 300_000], 0).expect("written");
        file
    }

    #[test]
    fn zeros_are_cut_at_multiples_of_64_kib() {
        let cut = |zeros| pieces(zeros).map(|(at, piece)| (at, piece.len())).collect::<Vec<_>>();
        assert_eq!(cut(65_000..140_000), [(65_000, 536), (65_536, 65_536), (131_072, 8_928)]);
        assert_eq!(cut(65_536..131_072), [(65_536, 65_536)]);
        assert_eq!(cut(100..100), []);
    }

    #[test]
    fn zeros_fill_exactly_their_range() {
        for end in [15, 4_096, 65_536, 200_000] {
            let sim = SimDisk::new(1);
            write_with_zeros(&*file_of_ones(&sim), vec![IoSlice::new(b"batch")], 10, 15..end).expect("written");
            let mut expected = vec![1; 300_000];
            expected[10..15].copy_from_slice(b"batch");
            expected[15..end as usize].fill(0);
            assert!(sim.bytes(Path::new(PATH)) == Some(expected), "zeros up to {end}");
        }
    }

    #[test]
    fn failure_of_any_piece_fails_the_write() {
        for piece in 0..4 {
            let sim = SimDisk::new(1);
            let file = file_of_ones(&sim);
            sim.fail(Operation::Write, piece);
            assert!(write_with_zeros(&*file, vec![IoSlice::new(b"batch")], 0, 5..200_000).is_err(), "piece {piece}");
        }
    }
}
