//! The timestamp for a record that has none.

use std::cell::Cell;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::record::unix_millis;

/// One millisecond of the wall clock. Most records get the same timestamp as the one before, and comparing two times
/// is much faster than converting one.
#[derive(Clone, Copy)]
struct Millisecond {
    from: SystemTime,
    until: SystemTime,
    since_1970: i64,
}

impl Millisecond {
    /// An empty range, so the next time is always converted.
    const NONE: Self = Self { from: UNIX_EPOCH, until: UNIX_EPOCH, since_1970: 0 };

    #[cold]
    fn around(at: SystemTime) -> Self {
        let since_1970 = unix_millis(at);
        let start_of = |millis: i64| UNIX_EPOCH.checked_add(Duration::from_millis(millis.try_into().ok()?));
        match (start_of(since_1970), start_of(since_1970.saturating_add(1))) {
            (Some(from), Some(until)) => Self { from, until, since_1970 },
            _ => Self { since_1970, ..Self::NONE },
        }
    }
}

thread_local! {
    static LAST: Cell<Millisecond> = const { Cell::new(Millisecond::NONE) };
}

/// Returns the same as [`unix_millis`], but faster if this thread has just asked for the same millisecond.
#[inline]
pub(super) fn timestamp(now: SystemTime) -> i64 {
    let last = LAST.get();
    if (last.from..last.until).contains(&now) {
        return last.since_1970;
    }
    let next = Millisecond::around(now);
    LAST.set(next);
    next.since_1970
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_are_exact_however_the_clock_moves() {
        let nanos: [i64; 12] =
            [0, 999_999, 1_000_000, 1_999_999, 2_000_000, 1_999_999, 1_000_000, 999_999, -1, -1_000_000, -1_000_001, 5];
        for base in [UNIX_EPOCH, UNIX_EPOCH + Duration::from_secs(1_700_000_000)] {
            for nanos in nanos {
                let distance = Duration::from_nanos(nanos.unsigned_abs());
                let at = if nanos < 0 { base - distance } else { base + distance };
                assert_eq!(timestamp(at), unix_millis(at), "{at:?}");
            }
        }
    }
}
