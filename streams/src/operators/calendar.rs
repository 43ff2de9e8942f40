//! The days, weeks and months of a time zone.

use std::fmt;

use jiff::civil::Date;
use jiff::tz::TimeZone;
use jiff::{Timestamp, ToSpan};

/// Stands for the bounds of a period that lies beyond the year 9999.
const FAR: i64 = i64::MAX / 4;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Period {
    Day,
    /// It begins on Monday.
    Week,
    Month,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Calendar {
    period: Period,
    zone: &'static TimeZone,
}

impl Calendar {
    /// Returns `None` if there is no such zone. The zone stays in memory for good, because a `Window` is `Copy`.
    pub(crate) fn new(period: Period, zone: &str) -> Option<Self> {
        let zone = TimeZone::get(zone).ok().filter(|zone| !zone.is_unknown())?;
        Some(Self { period, zone: Box::leak(Box::new(zone)) })
    }

    /// Returns the first time of the period that has `time`, and the first time after it.
    pub(crate) fn around(self, time: i64) -> (i64, i64) {
        self.find(time).unwrap_or((FAR - 1, FAR))
    }

    fn find(self, time: i64) -> Result<(i64, i64), jiff::Error> {
        let date = self.zone.to_datetime(Timestamp::from_millisecond(time)?).date();
        let (mut first, length) = match self.period {
            Period::Day => (date, 1.day()),
            Period::Week => (date.checked_sub(date.weekday().to_monday_zero_offset().days())?, 1.week()),
            Period::Month => (date.first_of_month(), 1.month()),
        };
        let begins = |date: Date| self.zone.to_timestamp(date.into()).map(Timestamp::as_millisecond);
        // A clock that is set back just after midnight shows the day before once more.
        loop {
            let next = first.checked_add(length)?;
            match begins(next)? {
                end if end > time => return Ok((begins(first)?, end)),
                _ => first = next,
            }
        }
    }
}

impl fmt::Display for Calendar {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let period = match self.period {
            Period::Day => "a day",
            Period::Week => "a week",
            Period::Month => "a month",
        };
        write!(f, "{period} in {}", self.zone.iana_name().unwrap_or_default())
    }
}
