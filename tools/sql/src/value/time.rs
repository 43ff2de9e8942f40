//! Timestamps: microseconds since 1970 in UTC, within the years 1 to 9999.

use std::fmt::Write;
use std::ops::RangeInclusive;

use time::{Date, Month};

pub(crate) const MILLISECOND: i64 = 1000;
pub(crate) const SECOND: i64 = 1000 * MILLISECOND;
pub(crate) const MINUTE: i64 = 60 * SECOND;
pub(crate) const HOUR: i64 = 60 * MINUTE;
pub(crate) const DAY: i64 = 24 * HOUR;

const RANGE: RangeInclusive<i64> = -719_162 * DAY..=2_932_897 * DAY - 1;
const JULIAN_DAY_OF_1970: i64 = 2_440_588;

/// A part of a timestamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unit {
    Year,
    Quarter,
    Month,
    Week,
    Day,
    Hour,
    Minute,
    Second,
    Millisecond,
    Microsecond,
}

impl Unit {
    /// Takes the singular and the plural, in any case.
    pub(crate) fn named(name: &str) -> Option<Self> {
        let name = name.to_ascii_lowercase();
        Some(match name.as_str() {
            "s" => Self::Second,
            "ms" => Self::Millisecond,
            _ => match name.strip_suffix('s').unwrap_or(&name) {
                "year" => Self::Year,
                "quarter" => Self::Quarter,
                "month" => Self::Month,
                "week" => Self::Week,
                "day" | "d" => Self::Day,
                "hour" | "h" => Self::Hour,
                "minute" | "min" | "m" => Self::Minute,
                "second" | "sec" => Self::Second,
                "millisecond" => Self::Millisecond,
                "microsecond" => Self::Microsecond,
                _ => return None,
            },
        })
    }

    /// Returns the unit's microseconds, unless they vary.
    pub(crate) fn length(self) -> Option<i64> {
        Some(match self {
            Self::Year | Self::Quarter | Self::Month => return None,
            Self::Week => 7 * DAY,
            Self::Day => DAY,
            Self::Hour => HOUR,
            Self::Minute => MINUTE,
            Self::Second => SECOND,
            Self::Millisecond => MILLISECOND,
            Self::Microsecond => 1,
        })
    }

    /// Returns this part of a timestamp. Parts below a second count from the start of the minute.
    pub(crate) fn of(self, micros: i64) -> i64 {
        match self {
            Self::Year => date(micros).year().into(),
            Self::Quarter => (Self::Month.of(micros) + 2) / 3,
            Self::Month => u8::from(date(micros).month()).into(),
            Self::Week => date(micros).iso_week().into(),
            Self::Day => date(micros).day().into(),
            Self::Hour => micros.rem_euclid(DAY) / HOUR,
            Self::Minute => micros.rem_euclid(HOUR) / MINUTE,
            Self::Second => micros.rem_euclid(MINUTE) / SECOND,
            Self::Millisecond => micros.rem_euclid(MINUTE) / MILLISECOND,
            Self::Microsecond => micros.rem_euclid(MINUTE),
        }
    }

    /// Returns the start of the unit in which a timestamp lies. Weeks begin on Monday.
    pub(crate) fn start(self, micros: i64) -> Option<i64> {
        let month = match (self, self.length()) {
            (Self::Week, _) => return Some(micros - (micros + 3 * DAY).rem_euclid(7 * DAY)),
            (_, Some(length)) => return Some(micros - micros.rem_euclid(length)),
            (Self::Month, None) => Self::Month.of(micros),
            (Self::Quarter, None) => 3 * Self::Quarter.of(micros) - 2,
            (_, None) => 1,
        };
        midnight(Self::Year.of(micros), month, 1)
    }
}

/// Returns `None` outside the years 1 to 9999.
#[inline]
pub(crate) fn checked(micros: i128) -> Option<i64> {
    i64::try_from(micros).ok().filter(|micros| RANGE.contains(micros))
}

/// As [`checked`], for milliseconds.
#[inline]
pub(crate) fn of_millis(millis: i64) -> Option<i64> {
    checked(i128::from(millis) * i128::from(MILLISECOND))
}

fn date(micros: i64) -> Date {
    let day = (micros.div_euclid(DAY) + JULIAN_DAY_OF_1970) as i32;
    Date::from_julian_day(day).unwrap_or(Date::MAX)
}

fn midnight(year: i64, month: i64, day: i64) -> Option<i64> {
    let date = Date::from_calendar_date(year as i32, Month::try_from(month as u8).ok()?, day as u8).ok()?;
    Some((i64::from(date.to_julian_day()) - JULIAN_DAY_OF_1970) * DAY)
}

/// Parses RFC 3339. The time, its seconds and its offset may be missing, and a space may stand for the `T`.
pub(crate) fn parse(text: &[u8]) -> Option<i64> {
    let (local, offset) = parts(text, 4)?;
    checked((local - offset).into())
}

/// Parses a text as `CAST` does in DuckDB, which ignores an offset.
pub(crate) fn cast(text: &str) -> Option<i64> {
    if text.trim_ascii().eq_ignore_ascii_case("epoch") {
        return Some(0);
    }
    checked(parts(text.as_bytes(), 2).filter(|_| !text.contains(['t', 'z']))?.0.into())
}

/// Returns the local time, and its offset from UTC.
fn parts(text: &[u8], year_digits_min: usize) -> Option<(i64, i64)> {
    let rest = &mut text.trim_ascii();
    let year = take_digits(rest, year_digits_min..=4)?;
    let separator = [take_one_of(rest, b"-/")?];
    let month = take_digits(rest, 1..=2)?;
    take_one_of(rest, &separator)?;
    let (mut local, mut offset) = (midnight(year, month, take_digits(rest, 1..=2)?)?, 0);
    if take_one_of(rest, b"Tt ").is_some() {
        local += take_time_of_day(rest)?;
        *rest = rest.trim_ascii_start();
        if let Some(sign) = take_one_of(rest, b"+-") {
            offset = take_digits(rest, 2..=2)? * HOUR;
            if take_one_of(rest, b":").is_some() || !rest.is_empty() {
                offset += take_digits(rest, 2..=2)? * MINUTE;
            }
            offset *= if sign == b'+' { 1 } else { -1 };
        } else if matches!(*rest, b"Z" | b"z" | b"UTC") {
            *rest = &[];
        }
    }
    rest.is_empty().then_some((local, offset))
}

#[inline(always)]
fn take_time_of_day(rest: &mut &[u8]) -> Option<i64> {
    let mut micros = take_digits(rest, 1..=2)? * HOUR;
    take_one_of(rest, b":")?;
    micros += take_digits(rest, 1..=2).filter(|minutes| *minutes < 60)? * MINUTE;
    if take_one_of(rest, b":").is_some() {
        micros += take_digits(rest, 1..=2).filter(|seconds| *seconds < 60)? * SECOND;
        if take_one_of(rest, b".").is_some() {
            let mut unit = SECOND;
            while let Some(digit) = take_digits(rest, 1..=1) {
                unit /= 10;
                micros += digit * unit;
            }
        }
    }
    (micros <= DAY).then_some(micros)
}

#[inline(always)]
fn take_one_of<const N: usize>(rest: &mut &[u8], bytes: &[u8; N]) -> Option<u8> {
    let found = bytes.iter().copied().find(|byte| rest.first() == Some(byte))?;
    *rest = &rest[1..];
    Some(found)
}

#[inline(always)]
fn take_digits(rest: &mut &[u8], count: RangeInclusive<usize>) -> Option<i64> {
    let (mut found, mut number) = (0, 0);
    while found < *count.end()
        && let Some(digit @ b'0'..=b'9') = rest.get(found).copied()
    {
        (found, number) = (found + 1, number * 10 + i64::from(digit - b'0'));
    }
    *rest = &rest[found..];
    (found >= *count.start()).then_some(number)
}

/// Returns the date, the `separator` and the time. A fraction of a second has no zeros at its end.
pub(crate) fn text(micros: i64, separator: char) -> String {
    let (year, month, day) = date(micros).to_calendar_date();
    let [hour, minute, second] = [Unit::Hour, Unit::Minute, Unit::Second].map(|unit| unit.of(micros));
    let mut text = format!("{year:04}-{:02}-{day:02}{separator}{hour:02}:{minute:02}:{second:02}", u8::from(month));
    if micros % SECOND != 0 {
        text += format!(".{:06}", micros.rem_euclid(SECOND)).trim_end_matches('0');
    }
    text
}

/// Formats a timestamp as `strftime` does. Returns `None` if the format has an unknown specifier.
pub(crate) fn formatted(micros: i64, format: &str) -> Option<String> {
    let (mut text, mut letters) = (String::new(), format.chars());
    while let Some(letter) = letters.next() {
        let (number, width) = match if letter == '%' { letters.next()? } else { '%' } {
            '%' => {
                text.push(letter);
                continue;
            }
            'Y' => (Unit::Year.of(micros), 4),
            'm' => (Unit::Month.of(micros), 2),
            'd' => (Unit::Day.of(micros), 2),
            'H' => (Unit::Hour.of(micros), 2),
            'M' => (Unit::Minute.of(micros), 2),
            'S' => (Unit::Second.of(micros), 2),
            'g' => (micros.rem_euclid(SECOND) / MILLISECOND, 3),
            'f' => (micros.rem_euclid(SECOND), 6),
            _ => return None,
        };
        write!(text, "{number:0width$}").ok()?;
    }
    Some(text)
}
