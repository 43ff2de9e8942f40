//! Compares the times in a record that was decoded with its schema. Its JSON has them as strings.

use std::cmp::Ordering;

use super::Verdict;
use super::comparison::Comparison;
use super::field::Found;
use crate::moment::{parse_moment, parse_rfc3339};

const MS_NANOS: i128 = 1_000_000;
const DAY_NANOS: i128 = 86_400_000 * MS_NANOS;
/// No time has a longer text.
const TEXT_BYTES_MAX: usize = 48;

/// What a comparison means for a field that is a time.
#[derive(Clone, Copy, Debug)]
pub(super) struct TimeComparison {
    /// `None` for `=`.
    accepts: Option<fn(Ordering) -> bool>,
    /// `None` if the right side is no time.
    limit: Option<Time>,
}

#[derive(Clone, Copy, Debug)]
enum Time {
    /// Nanoseconds since 1970. A time without a zone counts as UTC.
    Instant(i128),
    /// Nanoseconds from 1970 to the beginning of the day, in UTC.
    Date(i128),
    /// Nanoseconds since midnight.
    OfDay(i128),
    /// A right side in digits, whose unit is not written.
    Number(i128),
}

impl TimeComparison {
    /// Returns `None` if a time is to be compared as text: with a pattern, or with a beginning such as `2030-01`.
    pub(super) fn of(comparison: &Comparison, now_ms: i64) -> Option<Self> {
        let (accepts, right) = match comparison {
            Comparison::Equals(right) => (None, right),
            Comparison::Ordered(accepts, right) => (Some(*accepts), right),
            Comparison::Matches(_) => return None,
        };
        let text = right.text.trim_start_matches('@');
        let limit = Time::parse(text)
            .or_else(|| text.parse::<u64>().ok().map(|number| Time::Number(number.into())))
            .or_else(|| parse_moment(text, now_ms).ok().map(|ms| Time::Instant(i128::from(ms) * MS_NANOS)));
        let is_beginning = text.starts_with(|first: char| first.is_ascii_digit()) && text.contains(['-', ':']);
        (limit.is_some() || !is_beginning).then_some(Self { accepts, limit })
    }

    /// Returns `None` if the field is no time.
    pub(super) fn test(self, found: Found<'_>) -> Option<Verdict> {
        let Found::Text(text) = found else { return None };
        let time = Time::parse(str::from_utf8(text).ok()?)?;
        let order = self.limit.and_then(|limit| time.compare(limit));
        Some(match self.accepts {
            None => Verdict::of(order == Some(Ordering::Equal)),
            Some(accepts) => order.map_or(Verdict::NotDecoded, |order| Verdict::of(accepts(order))),
        })
    }
}

impl Time {
    fn parse(text: &str) -> Option<Self> {
        match text.as_bytes() {
            bytes if bytes.len() > TEXT_BYTES_MAX => None,
            [_, _, b':', ..] => nanos(&format!("1970-01-01T{text}Z")).map(Self::OfDay),
            [_, _, _, _, b'-', _, _, b'-', _, _] => nanos(&format!("{text}T00:00:00Z")).map(Self::Date),
            [_, _, _, _, b'-', ..] => nanos(text).or_else(|| nanos(&format!("{text}Z"))).map(Self::Instant),
            _ => None,
        }
    }

    /// Returns `None` if the two cannot be compared.
    fn compare(self, limit: Self) -> Option<Ordering> {
        let (own, other) = match (self, limit) {
            (Self::Date(own), Self::Number(days @ ..10_000_000)) => (own, days * DAY_NANOS),
            (Self::Instant(own) | Self::Date(own), Self::Number(number)) => (own, number * unit_nanos(number)),
            (Self::Instant(own) | Self::Date(own), Self::Instant(other) | Self::Date(other))
            | (Self::OfDay(own), Self::OfDay(other)) => (own, other),
            _ => return None,
        };
        Some(own.cmp(&other))
    }
}

/// Returns the unit in which a number is a time from 1973 to the year 5138. A smaller number is in milliseconds.
fn unit_nanos(number: i128) -> i128 {
    match number {
        100_000_000..100_000_000_000 => 1_000 * MS_NANOS,
        100_000_000_000_000..100_000_000_000_000_000 => 1_000,
        100_000_000_000_000_000.. => 1,
        _ => MS_NANOS,
    }
}

/// Parses RFC 3339 with nine digits after the second.
fn nanos(text: &str) -> Option<i128> {
    let ms = parse_rfc3339(text)?;
    let fraction = text.split_once('.').map_or("", |(_, fraction)| fraction);
    let digits = fraction.bytes().take_while(u8::is_ascii_digit).chain(std::iter::repeat(b'0'));
    Some(digits.skip(3).take(6).fold(i128::from(ms), |sum, digit| sum * 10 + i128::from(digit - b'0')))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::filter::Verdict::{Match, NoMatch, NotDecoded};
    use crate::filter::comparison::Right;

    const NOW_MS: i64 = 1_723_542_120_000;
    const NOW: &str = "2024-08-13T09:42:00.000Z";

    fn verdict(field: &str, comparison: &Comparison) -> Option<Verdict> {
        TimeComparison::of(comparison, NOW_MS)?.test(Found::Text(field.as_bytes()))
    }

    #[test]
    fn times_are_ordered_whatever_their_spelling() {
        use Ordering::{Equal, Greater, Less};
        for (field, order, right) in [
            (NOW, Equal, "2024-08-13T09:42:00Z"),
            (NOW, Equal, "2024-08-13T11:42:00+02:00"),
            (NOW, Equal, "1723542120"),
            (NOW, Equal, "@1723542120000"),
            (NOW, Equal, "1723542120000000"),
            (NOW, Less, "1723542120000000001"),
            (NOW, Greater, "-1h"),
            (NOW, Greater, "2024-08-13"),
            ("1969-12-31T23:59:59.999Z", Less, "-1h"),
            ("1969-12-31T23:59:59.999999Z", Greater, "1969-12-31T23:59:59.999Z"),
            ("2024-01-01T00:00:00Z", Less, "2024-01-01T00:00:00.5Z"),
            ("2024-01-01T00:00:00.000", Equal, "2024-01-01T00:00:00"),
            ("2024-08-13", Greater, "-1d"),
            ("1970-01-03", Equal, "2"),
            ("23:59:00.000", Equal, "23:59:00"),
        ] {
            let ordered = |accepts| verdict(field, &Comparison::Ordered(accepts, Right::new(right.to_owned())));
            let equals = verdict(field, &Comparison::Equals(Right::new(right.to_owned())));
            let expected = [Less, Equal, Greater].map(|it| Some(Verdict::of(it == order)));
            assert_eq!([ordered(Ordering::is_lt), equals, ordered(Ordering::is_gt)], expected, "{field} {right}");
        }
    }

    #[test]
    fn time_is_not_ordered_against_something_else() {
        let after =
            |field, right: &str| verdict(field, &Comparison::Ordered(Ordering::is_gt, Right::new(right.to_owned())));
        for right in ["yesterday", "-1M", "1h", "09:00:00", "éé:é"] {
            assert_eq!(after(NOW, right), Some(NotDecoded), "{right}");
        }
        assert_eq!(verdict(NOW, &Comparison::Equals(Right::new("null".to_owned()))), Some(NoMatch));
        assert_eq!([after(NOW, "2024-08"), after("soon", "-1h"), after(NOW, "0")], [None, None, Some(Match)]);
    }
}
