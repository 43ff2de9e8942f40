//! Flushes a large amount in pieces, so that the disk's queue stays short and other work gets its turn in between.

use std::fs::File;
use std::io;
use std::ops::Range;

use memmap2::MmapOptions;

/// Number of bytes that go to the disk at once. Each piece costs one more flush of the disk's cache.
const PIECE_BYTES: u64 = 8 << 20;
/// Smallest amount that is flushed in pieces. It is more than producers usually have waiting for one partition's flush.
const LARGE_BYTES: u64 = 32 << 20;

/// Flushes the bytes of `file` at the positions `written`, if they are many. The caller must flush the whole file
/// afterwards. The operating system reports a write error only once, so an error here is a failure of that flush.
pub(super) fn flush_pieces(file: &File, written: Range<u64>) -> io::Result<()> {
    for piece in pieces(written) {
        // `msync` is the call that flushes a part of a file. The map is never read.
        let len = (piece.end - piece.start) as usize;
        let Ok(map) = MmapOptions::new().offset(piece.start).len(len).map_raw_read_only(file) else { break };
        map.flush()?;
    }
    Ok(())
}

fn pieces(written: Range<u64>) -> impl Iterator<Item = Range<u64>> {
    let is_large = written.end.saturating_sub(written.start) >= LARGE_BYTES;
    let numbers = if is_large { written.start / PIECE_BYTES..written.end / PIECE_BYTES } else { 0..0 };
    numbers.map(|number| number * PIECE_BYTES..(number + 1) * PIECE_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_large_amounts_are_cut_and_less_than_a_piece_remains() {
        const MIB: u64 = 1 << 20;
        assert_eq!(pieces(100 * MIB..131 * MIB).count(), 0);
        let starts: Vec<u64> = pieces(100 * MIB..135 * MIB).map(|piece| piece.start / MIB).collect();
        assert_eq!(starts, [96, 104, 112, 120]);
    }
}
