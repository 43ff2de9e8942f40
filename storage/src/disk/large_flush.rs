//! Flushes a large amount in pieces, so that the disk's queue stays short and other work gets its turn in between.

use std::fs::File;
use std::io;
use std::iter;
use std::ops::Range;

use memmap2::MmapOptions;

use super::priority::{Priority, Rest};
use super::unflushed::Unflushed;

/// Number of bytes that go to the disk at once. Each piece costs one more flush of the disk's cache.
const PIECE_BYTES: u64 = 8 << 20;
/// Smallest amount that is flushed in pieces. It is more than producers usually have waiting for one partition's flush.
const LARGE_BYTES: u64 = 32 << 20;
/// Amount after which a flush no longer follows new writes, so that it ends even if they never pause. It is the default
/// size of a segment.
const FOLLOWED_BYTES_MAX: u64 = 1 << 30;
/// The same limit for the rest after the pieces, which is cut only for the sake of small flushes.
const REST_BYTES_MAX: u64 = 2 * LARGE_BYTES;

/// Flushes `file`: in pieces for as long as much of it is unflushed, and then as a whole. Each step waits for its turn at
/// the device, and is cut to that turn's size.
///
/// The operating system reports a write error only once, so an error in any piece is a failure of the flush.
pub(super) fn flush_in_pieces(file: &File, unflushed: &Unflushed, priority: &Priority) -> io::Result<()> {
    let mut from = unflushed.range().start;
    'pieces: for piece in pieces(|| unflushed.take()) {
        from = piece.start;
        while from < piece.end {
            let permit = priority.wait_to_flush(&|| Rest { bytes: piece.end - from, was_cut: from > piece.start });
            let bytes = permit.bytes_max().unwrap_or(piece.end - from);
            if !flush_part(file, from, bytes)? {
                break 'pieces;
            }
            from += bytes;
        }
    }
    let rest_from = from;
    loop {
        let rest = || Rest { bytes: unflushed.range().end.saturating_sub(from), was_cut: from > rest_from };
        let permit = priority.wait_to_flush(&rest);
        match permit.bytes_max() {
            Some(bytes) if from - rest_from < REST_BYTES_MAX && flush_part(file, from, bytes)? => from += bytes,
            _ => {
                unflushed.take();
                return file.sync_data();
            }
        }
    }
}

/// Flushes a part of `file`. Returns false if the system cannot do that.
fn flush_part(file: &File, from: u64, bytes: u64) -> io::Result<bool> {
    // `msync` is the call that flushes a part of a file. The map is never read.
    let Ok(map) = MmapOptions::new().offset(from).len(bytes as usize).map_raw_read_only(file) else { return Ok(false) };
    map.flush().map(|()| true)
}

/// Asks for more after each amount. On a slow disk the file has grown meanwhile, and the caller's flush would send all
/// of that at once.
fn pieces(mut take_written: impl FnMut() -> Range<u64>) -> impl Iterator<Item = Range<u64>> {
    let mut total = 0;
    let amounts = iter::from_fn(move || {
        let written = take_written();
        let bytes = written.end.saturating_sub(written.start);
        let goes_in_pieces = bytes >= LARGE_BYTES && total < FOLLOWED_BYTES_MAX;
        total += bytes;
        goes_in_pieces.then_some(written)
    });
    let numbers = amounts.flat_map(|written| written.start / PIECE_BYTES..written.end / PIECE_BYTES);
    numbers.map(|number| number * PIECE_BYTES..(number + 1) * PIECE_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Returns where each piece starts, for a file that is written from each of `positions` to the next. All in MiB.
    fn starts(positions: &[u64]) -> Vec<u64> {
        let mut amounts = positions.windows(2).map(|pair| pair[0] * MIB..pair[1] * MIB);
        pieces(|| amounts.next().unwrap_or_default()).map(|piece| piece.start / MIB).collect()
    }

    #[test]
    fn only_large_amounts_are_cut_and_less_than_a_piece_remains() {
        assert_eq!(starts(&[100, 131]).len(), 0);
        assert_eq!(starts(&[100, 135]), [96, 104, 112, 120]);
    }

    #[test]
    fn writes_during_the_flush_are_cut_too_until_they_are_few() {
        assert_eq!(starts(&[100, 135, 170, 200, 300]), [96, 104, 112, 120, 128, 136, 144, 152, 160]);
    }

    #[test]
    fn flush_ends_although_the_writes_go_on() {
        assert_eq!(starts(&[0, 512, 1024, 1536, 2048]).last(), Some(&1016));
        assert_eq!(starts(&[0, 2048, 4096]).last(), Some(&2040), "the first amount is cut whatever its size");
    }
}
