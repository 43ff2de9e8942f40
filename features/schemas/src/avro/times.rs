//! Dates, times of day and timestamps as in RFC 3339.

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::fault::Fault;

const DAY_NANOS: i128 = 86_400 * 1_000_000_000;

/// A logical type of an int or long. The number is that of the digits after the second: 3, 6 or 9.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Time {
    Date,
    OfDay(u32),
    Timestamp(u32),
    LocalTimestamp(u32),
}

impl Time {
    /// Returns the logical type `name`, if the type `keyword` can have it.
    pub(super) fn named(keyword: &str, name: &str) -> Option<Self> {
        Some(match (keyword, name) {
            ("int", "date") => Self::Date,
            ("int", "time-millis") => Self::OfDay(3),
            ("long", "time-micros") => Self::OfDay(6),
            ("long", "timestamp-millis") => Self::Timestamp(3),
            ("long", "timestamp-micros") => Self::Timestamp(6),
            ("long", "timestamp-nanos") => Self::Timestamp(9),
            ("long", "local-timestamp-millis") => Self::LocalTimestamp(3),
            ("long", "local-timestamp-micros") => Self::LocalTimestamp(6),
            ("long", "local-timestamp-nanos") => Self::LocalTimestamp(9),
            _ => return None,
        })
    }

    /// Returns the name of the logical type.
    pub(super) fn name(self) -> String {
        let (kind, digits) = match self {
            Self::Date => return "date".to_owned(),
            Self::OfDay(digits) => ("time", digits),
            Self::Timestamp(digits) => ("timestamp", digits),
            Self::LocalTimestamp(digits) => ("local-timestamp", digits),
        };
        format!("{kind}-{}", ["millis", "micros", "nanos"][digits as usize / 3 - 1])
    }

    /// Returns `None` if the value is outside the day, or outside the years 0 to 9999.
    pub(super) fn format(self, value: i64) -> Option<String> {
        let nanos = i128::from(value) * self.unit_nanos();
        let at = OffsetDateTime::from_unix_timestamp_nanos(nanos).ok().filter(|at| (0..=9999).contains(&at.year()))?;
        let date = || format!("{:04}-{:02}-{:02}", at.year(), u8::from(at.month()), at.day());
        let time = |digits: u32| {
            let (fraction, width) = (at.nanosecond() / 10u32.pow(9 - digits), digits as usize);
            format!("{:02}:{:02}:{:02}.{fraction:0width$}", at.hour(), at.minute(), at.second())
        };
        match self {
            Self::Date => Some(date()),
            Self::OfDay(digits) => (0..DAY_NANOS).contains(&nanos).then(|| time(digits)),
            Self::Timestamp(digits) => Some(format!("{}T{}Z", date(), time(digits))),
            Self::LocalTimestamp(digits) => Some(format!("{}T{}", date(), time(digits))),
        }
    }

    /// Returns `value`, which has the type `written`, in this type's unit. It never rounds.
    pub(super) fn converted(self, value: i64, written: Self) -> Result<i64, Fault> {
        let (to, from) = match (self, written) {
            (Self::Date, Self::Date) => (0, 0),
            (Self::OfDay(to), Self::OfDay(from))
            | (Self::Timestamp(to), Self::Timestamp(from))
            | (Self::LocalTimestamp(to), Self::LocalTimestamp(from)) => (to, from),
            _ => {
                return Err(Fault::new(format!(
                    "the reader expects {}, and this is another kind of time",
                    self.expected()
                )));
            }
        };
        let factor = 10_i64.pow(to.abs_diff(from));
        let converted =
            if to >= from { value.checked_mul(factor) } else { (value % factor == 0).then(|| value / factor) };
        converted.ok_or_else(|| Fault::new("the reader's unit cannot hold this time exactly"))
    }

    /// It never rounds.
    pub(super) fn parse(self, text: &str) -> Result<i64, Fault> {
        let timestamp = match self {
            Self::Date => format!("{text}T00:00:00Z"),
            Self::OfDay(_) => format!("1970-01-01T{text}Z"),
            Self::Timestamp(_) => text.to_owned(),
            Self::LocalTimestamp(_) => format!("{text}Z"),
        };
        let at = OffsetDateTime::parse(&timestamp, &Rfc3339);
        let nanos = at.map_err(|_| Fault::new(format!("expected {}", self.expected())))?.unix_timestamp_nanos();
        // The library reads a leap second as the last nanosecond before it.
        if timestamp.get(17..19) == Some("60") {
            return Err(Fault::new("Avro's times have no leap seconds; write second 59, or the next minute"));
        }
        // The library drops the digits after the ninth.
        let fraction = text.split_once('.').map_or("", |(_, fraction)| fraction);
        let is_cut = fraction.bytes().take_while(u8::is_ascii_digit).skip(9).any(|digit| digit != b'0');
        if is_cut || nanos % self.unit_nanos() != 0 {
            return Err(Fault::new("the time has more digits after the second than its type"));
        }
        i64::try_from(nanos / self.unit_nanos()).map_err(|_| Fault::new("the time is outside the range of its type"))
    }

    pub(super) fn expected(self) -> &'static str {
        match self {
            Self::Date => "a date such as \"2030-01-31\", or a number",
            Self::OfDay(_) => "a time such as \"23:59:00\", or a number",
            Self::Timestamp(_) => "a time such as \"2030-01-31T23:59:00Z\", or a number",
            Self::LocalTimestamp(_) => "a time without a zone such as \"2030-01-31T23:59:00\", or a number",
        }
    }

    fn unit_nanos(self) -> i128 {
        match self {
            Self::Date => DAY_NANOS,
            Self::OfDay(digits) | Self::Timestamp(digits) | Self::LocalTimestamp(digits) => 10i128.pow(9 - digits),
        }
    }
}
