//! [`ReadWindow`]: decides how many pieces of direct reads are at the device at once.
//!
//! A small flush waits for the reads before it in the device's queue. On a device that one piece keeps busy, a second
//! only lengthens that wait. A volume with a long latency works on many requests at once, and needs them for its speed.
//! The small flushes tell the two apart: the window begins at one piece, and grows while they stay fast.

use std::time::Duration;

/// Size of a piece.
pub(in crate::disk) const PIECE_BYTES: usize = 256 << 10;
const PIECES_MAX: usize = 64;
/// A small flush is fast if it takes at most this many times as long as without reads.
const SLOWDOWN: u32 = 2;
/// Time in which a small flush is always fast. The rest of a record's way takes as long.
const FAST_ANYWAY: Duration = Duration::from_micros(250);
/// A fast flush widens the window by one part in this many.
const GROWTH_PARTS: usize = 16;
/// A slow flush narrows it by one part in this many. That outweighs the flushes that happen to fall between two reads.
const SHRINKING_PARTS: usize = 4;

#[derive(Debug)]
pub(super) struct ReadWindow {
    /// Size of the window. Only whole pieces count.
    bytes: usize,
    /// Number of pieces at the device.
    under_way: usize,
    /// Whether the window was full at some time since the last small flush.
    was_full: bool,
}

impl Default for ReadWindow {
    fn default() -> Self {
        Self { bytes: PIECE_BYTES, under_way: 0, was_full: false }
    }
}

impl ReadWindow {
    /// Returns the number of pieces that may begin now.
    pub(super) fn room(&self) -> usize {
        (self.bytes / PIECE_BYTES).saturating_sub(self.under_way)
    }

    /// Notes that `pieces` go to the device. They may exceed the room.
    pub(super) fn begin(&mut self, pieces: usize) {
        self.under_way += pieces;
        self.was_full |= self.room() == 0;
    }

    pub(super) fn end(&mut self, pieces: usize) {
        self.under_way -= pieces;
    }

    /// Adjusts the size to a small flush that `took` this long, where one without reads takes `unloaded`.
    pub(super) fn flush_ended(&mut self, took: Duration, unloaded: Duration) {
        if took > (unloaded * SLOWDOWN).max(FAST_ANYWAY) {
            self.bytes = (self.bytes - self.bytes / SHRINKING_PARTS).max(PIECE_BYTES);
        } else if self.was_full {
            self.bytes = (self.bytes + self.bytes / GROWTH_PARTS).min(PIECES_MAX * PIECE_BYTES);
        }
        self.was_full = self.room() == 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Keeps the window full at a device where a request takes `latency`, and its bytes wait for those before them.
    /// Every third flush meets no read. Returns the mean number of pieces under way, and the part of `rate` that they use.
    fn run(window: &mut ReadWindow, latency: Duration, rate: f64) -> (f64, f64) {
        let (mut all_pieces, mut used) = (0, 0.0);
        for number in 0..2_000 {
            let pieces = window.room();
            let transfer = Duration::from_secs_f64((pieces * PIECE_BYTES) as f64 / rate);
            window.begin(pieces);
            window.end(pieces);
            window.flush_ended(if number % 3 == 0 { latency } else { latency + transfer }, latency);
            if number >= 1_000 {
                let read = transfer.max(latency + transfer / pieces as u32);
                (all_pieces, used) = (all_pieces + pieces, used + transfer.as_secs_f64() / read.as_secs_f64());
            }
        }
        (all_pieces as f64 / 1e3, used / 1e3)
    }

    #[test]
    fn window_is_one_piece_unless_the_latency_needs_more_also_after_the_device_has_changed() {
        let mut window = ReadWindow::default();
        for (latency, rate, expected) in [
            (MS / 5, 7e8, 1.0..=1.0),
            (MS, 1e9, 3.0..=4.0),
            (MS, 1.25e8, 1.0..=1.0),
            (2 * MS, 4e9, 24.0..=31.0),
            (MS / 5, 7e8, 1.0..=1.0),
        ] {
            let (pieces, used) = run(&mut window, latency, rate);
            assert!(expected.contains(&pieces) && used > 0.6, "{pieces} pieces use {used} of {rate} at {latency:?}");
        }
    }

    #[test]
    fn window_grows_only_while_it_is_used_and_has_a_maximum() {
        let mut window = ReadWindow::default();
        (0..1_000).for_each(|_| window.flush_ended(MS, MS));
        assert_eq!(window.room(), 1);
        window.begin(2 * PIECES_MAX);
        (0..1_000).for_each(|_| window.flush_ended(MS, MS));
        assert_eq!(window.room(), 0);
        window.end(2 * PIECES_MAX);
        assert_eq!(window.room(), PIECES_MAX);
    }
}
