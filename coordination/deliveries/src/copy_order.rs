//! Orders the copies of a queue that copiers send, by the times at which they were read.

use flowstone_protocol::{Error, ErrorCode, Timestamp};

/// A stored time that is further ahead than this shows a clock that has gone back. It must not stop all copies.
const AHEAD_MS_MAX: i64 = 60_000;

/// Checks that a copy which was read at `read_at_ms` may replace the one that was read at `stored_ms`.
///
/// # Errors
/// `UNSTABLE_OFFSETS` if the stored one is later.
pub fn check_copy_order(stored_ms: i64, read_at_ms: i64, now: Timestamp) -> Result<(), Error> {
    if stored_ms <= read_at_ms || stored_ms > now.get().saturating_add(AHEAD_MS_MAX) {
        return Ok(());
    }
    let text = "a copy that was read later is stored; if that lasts, compare the clocks of the destination's brokers";
    Err(Error::new(ErrorCode::UnstableOffsets, text))
}
