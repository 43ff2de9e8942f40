//! Points in time, as records and windows have them.

use std::ops::{Add, Sub};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

/// Milliseconds since 1970.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Timestamp(pub i64);

impl Timestamp {
    /// Returns the time of this machine's clock.
    pub fn now() -> Self {
        Self(millis(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()))
    }
}

impl Add<Duration> for Timestamp {
    type Output = Self;

    fn add(self, time: Duration) -> Self {
        Self(self.0.saturating_add(millis(time)))
    }
}

impl Sub<Duration> for Timestamp {
    type Output = Self;

    fn sub(self, time: Duration) -> Self {
        Self(self.0.saturating_sub(millis(time)))
    }
}

/// The time of a partition that has shown no record yet. Every record is later.
pub(crate) const NO_TIME: i64 = -1;

/// Returns a duration in milliseconds, at most those of a million years. So sums of a few of them cannot overflow.
pub(crate) fn millis(time: Duration) -> i64 {
    time.as_millis().min(1 << 55) as i64
}

/// Returns bytes that sort as the times do.
pub(crate) fn sortable(time: i64) -> [u8; 8] {
    (time ^ i64::MIN).to_be_bytes()
}

/// Returns the time whose [`sortable`] bytes follow the first byte of `bytes`; `None` if there are too few.
pub(crate) fn after_tag(bytes: &[u8]) -> Option<i64> {
    Some(i64::from_be_bytes(*bytes.get(1..)?.first_chunk()?) ^ i64::MIN)
}
