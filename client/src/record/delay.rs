//! The header that makes queues wait before they deliver a record.
//!
//! The producer checks a delay only if [`Record::deliver_at`] or [`Record::delay`] has set it. Other headers are the
//! program's data: a copy of a record must not fail because of a value that its original was stored with.

use std::time::{Duration, SystemTime};

use super::{Record, unix_millis};
use crate::error::{Error, ErrorCode, Result};

/// Header with the time before which a queue does not deliver a record: milliseconds since 1970, as text.
pub const DELIVER_AT_HEADER: &str = flowstone_protocol::record::delay::DELIVER_AT_HEADER;

/// Longest delay that [`Record::delay`] takes: 7 days.
pub const DELAY_MAX: Duration = flowstone_protocol::record::delay::DELAY_MAX;

impl Record<'_> {
    /// Makes queues wait until `at` before they deliver the record. Other readers get it at once. The producer refuses
    /// the record with `INVALID_RECORD` if `at` is more than 7 days ahead.
    pub fn deliver_at(self, at: SystemTime) -> Self {
        self.due(unix_millis(at), unix_millis(SystemTime::now()))
    }

    /// Works as [`deliver_at`](Self::deliver_at) with the time that is `delay` after this call.
    pub fn delay(self, delay: Duration) -> Self {
        let now = unix_millis(SystemTime::now());
        self.due(now.saturating_add(i64::try_from(delay.as_millis()).unwrap_or(i64::MAX)), now)
    }

    fn due(mut self, at: i64, now: i64) -> Self {
        self.is_delayed_too_long = is_too_far(at, now);
        self.headers.retain(|(name, _)| name.as_bytes() != Some(DELIVER_AT_HEADER.as_bytes()));
        self.header(DELIVER_AT_HEADER, at.to_string())
    }

    /// Returns the error for a record that [is delayed too long](Self::is_delayed_too_long).
    #[cold]
    pub(crate) fn delay_error(&self) -> Error {
        too_far().at_topic(self.topic)
    }
}

/// Checks a value of the header [`DELIVER_AT_HEADER`], such as one that a person has typed. The producer does not check
/// a value from [`Record::header`], and a queue gives up a record with a malformed one.
///
/// # Errors
/// `INVALID_RECORD` if the value is not a number, is in seconds, or is more than 7 days ahead.
pub fn check_deliver_at(value: &[u8]) -> Result<()> {
    match str::from_utf8(value).ok().and_then(|text| text.trim().parse().ok()) {
        Some(at) if is_too_far(at, unix_millis(SystemTime::now())) => Err(too_far()),
        Some(1_000_000_000..10_000_000_000) => Err(Error::new(
            ErrorCode::InvalidRecord,
            format!("the header `{DELIVER_AT_HEADER}` is a time in seconds; write milliseconds since 1970"),
        )),
        Some(_) => Ok(()),
        None => Err(Error::new(
            ErrorCode::InvalidRecord,
            format!("the header `{DELIVER_AT_HEADER}` is not a whole number; write milliseconds since 1970"),
        )),
    }
}

fn is_too_far(at: i64, now: i64) -> bool {
    at.saturating_sub(now) > DELAY_MAX.as_millis() as i64
}

fn too_far() -> Error {
    let message = format!("the record's `{DELIVER_AT_HEADER}` is more than 7 days ahead; choose a shorter delay");
    Error::new(ErrorCode::InvalidRecord, message)
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use super::*;

    #[test]
    fn last_delay_replaces_earlier_ones() {
        let record = Record::to("t").header(DELIVER_AT_HEADER, "soon").delay(Duration::MAX);
        assert!(record.is_delayed_too_long);
        let record = record.deliver_at(UNIX_EPOCH + Duration::from_secs(2));
        let values: Vec<_> = record.headers.iter().map(|(_, value)| value.as_bytes()).collect();
        assert_eq!((values, record.is_delayed_too_long), (vec![Some(&b"2000"[..])], false));
    }

    #[test]
    fn seven_days_are_allowed_and_more_are_not() {
        assert!(!Record::to("t").delay(DELAY_MAX).is_delayed_too_long);
        assert!(Record::to("t").delay(DELAY_MAX + Duration::from_millis(1)).is_delayed_too_long);
        for good in ["0", " 1700000000000 ", "-9223372036854775808"] {
            assert!(check_deliver_at(good.as_bytes()).is_ok(), "{good}");
        }
        for bad in [&b""[..], b"1.5", b"10m", b"1700000000", b"\xff", b"9223372036854775807", b"9223372036854775808"] {
            assert_eq!(check_deliver_at(bad).unwrap_err().code(), ErrorCode::InvalidRecord);
        }
    }
}
