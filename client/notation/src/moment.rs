//! Parses and prints times and durations: RFC 3339, Unix milliseconds, `-1h`, `10s`.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use flowstone_basics::units::duration::{self, BareNumber};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

const SPAN_MAX: Duration = Duration::from_secs(100 * 365 * 24 * 60 * 60);
/// Period after which the Gregorian calendar repeats, in years and in milliseconds.
const CYCLE_YEARS: i64 = 400;
const CYCLE_MS: i64 = 146_097 * 86_400_000;

/// Returns the current time in milliseconds since 1970.
pub fn now_ms() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as i64)
}

/// Parses a duration with its unit, such as `250ms`, `1.5h`, `1h30m` or `1w`. A number without a unit is in seconds.
///
/// # Errors
/// A text that describes the mistake, for a usage error.
pub fn parse_span(text: &str) -> Result<Duration, String> {
    // The limit ensures that a time plus a duration does not overflow.
    match duration::parse(text, BareNumber::Seconds) {
        Ok(span) if span <= SPAN_MAX => Ok(span),
        Err(duration::Mistake::Months) => {
            Err(format!("`M` in `{text}` is not a month; write minutes as 1m, and a month as 30d"))
        }
        _ => Err(format!("`{text}` is not a span of time; write 500ms, 10s, 5m, 1h or 7d")),
    }
}

/// Parses a duration as [`parse_span`] does, but refuses a number without a unit. It is for spans that are usually
/// hours, and that would do harm as seconds.
///
/// # Errors
/// A text that describes the mistake, for a usage error.
pub fn parse_span_with_unit(text: &str) -> Result<Duration, String> {
    let span = parse_span(text)?;
    match duration::parse(text, BareNumber::Refused) {
        Ok(_) => Ok(span),
        Err(_) => Err(format!("`{text}` has no unit; write {text}m for minutes, or {text}h for hours")),
    }
}

/// Parses a point in time, such as the text after the `@` in `--from @-1h`. Accepts RFC 3339, milliseconds since 1970,
/// or a duration before now (`-1h`). Returns milliseconds since 1970.
///
/// # Errors
/// A text that describes the mistake, for a usage error.
pub fn parse_moment(text: &str, now_ms: i64) -> Result<i64, String> {
    if let Some(span) = text.strip_prefix('-') {
        let ago = parse_span(span)?;
        return Ok(now_ms.saturating_sub(i64::try_from(ago.as_millis()).unwrap_or(i64::MAX)).max(0));
    }
    if !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit()) {
        let number = text.parse().map_err(|_| format!("`{text}` is too large for milliseconds since 1970"))?;
        return check_unit(number).map(|()| number);
    }
    parse_rfc3339(text).ok_or_else(|| {
        format!("`{text}` is not a valid time; write 2026-01-31T12:00:00Z, milliseconds since 1970, or -1h")
    })
}

/// Rejects a Unix timestamp that appears to be in seconds, microseconds or nanoseconds instead of milliseconds. A value
/// in seconds, for example, would date a record to January 1970, and retention would delete that record first.
///
/// # Errors
/// A text that names the number's unit and the correct value.
pub fn check_unit(number: i64) -> Result<(), String> {
    // 10^8 seconds are in 1973, 10^11 seconds in the year 5138. Read as milliseconds, they are in January 1970 and in
    // 1973.
    let (unit, ms) = match number {
        100_000_000..100_000_000_000 => ("seconds", number * 1_000),
        100_000_000_000_000..100_000_000_000_000_000 => ("microseconds", number / 1_000),
        100_000_000_000_000_000.. => ("nanoseconds", number / 1_000_000),
        _ => return Ok(()),
    };
    Err(format!("{number} is a time in {unit}; write it in milliseconds ({ms}) or as {}", rfc3339(ms)))
}

/// Parses an RFC 3339 time, which must end in `Z` or an offset such as `+01:00`. Returns whole milliseconds since 1970.
///
/// The offset may also be `+0100` or `+01`, and may follow a space. A space may stand for its `+`, as in a URL.
pub fn parse_rfc3339(text: &str) -> Option<i64> {
    // `time` would accept any character between the date and the time.
    if !matches!(text.get(10..11)?, "T" | "t" | " ") {
        return None;
    }
    // Second 60 is a leap second, which Unix time does not count: it is the next minute's first second. `time` would
    // accept it only at the end of a month, and as part of second 59.
    if text.get(17..19)? == "60" {
        return Some(parse_rfc3339(&format!("{}59{}", &text[..17], &text[19..]))? + 1_000);
    }
    let (local, zone) = text.split_at(19 + text.get(19..)?.find(|it: char| it != '.' && !it.is_ascii_digit())?);
    let time = OffsetDateTime::parse(&format!("{local}{}", standard_zone(zone)?), &Rfc3339).ok()?;
    Some(time.unix_timestamp() * 1_000 + i64::from(time.millisecond()))
}

/// Returns a time's offset as RFC 3339 writes it. Does not check its digits.
fn standard_zone(zone: &str) -> Option<String> {
    let zone = zone.strip_prefix(' ').filter(|rest| rest.starts_with(['+', '-', ' '])).unwrap_or(zone);
    let (sign, digits) = zone.split_at_checked(1)?;
    let sign = if sign == " " { "+" } else { sign };
    Some(match digits.len() {
        2 => format!("{sign}{digits}:00"),
        4 => format!("{sign}{}:{}", digits.get(..2)?, digits.get(2..)?),
        _ => format!("{sign}{digits}"),
    })
}

/// Formats a time in milliseconds since 1970 as RFC 3339 in UTC.
pub fn rfc3339(ms: i64) -> String {
    // A record can have any timestamp, but `time` ends with the year 9999. So whole cycles are counted here.
    let time = OffsetDateTime::UNIX_EPOCH + time::Duration::milliseconds(ms.rem_euclid(CYCLE_MS));
    let year = i64::from(time.year()) + ms.div_euclid(CYCLE_MS) * CYCLE_YEARS;
    let (month, day) = (u8::from(time.month()), time.day());
    let (hour, minute, second, millis) = time.to_hms_milli();
    format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{millis:03}Z")
}

/// Formats `ms` milliseconds as a short duration with at most two units, such as `3m05s`.
pub fn span(ms: i64) -> String {
    let seconds = ms / 1_000;
    match seconds {
        ..1 => format!("{ms}ms"),
        1..60 => format!("{seconds}s"),
        60..3_600 => format!("{}m{:02}s", seconds / 60, seconds % 60),
        3_600..86_400 => format!("{}h{:02}m", seconds / 3_600, seconds / 60 % 60),
        _ => format!("{}d{:02}h", seconds / 86_400, seconds / 3_600 % 24),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn rfc3339_milliseconds_and_relative_times_are_parsed() {
        let now = 1_700_000_000_000;
        for (text, expected) in [
            ("1970-01-01T00:00:00Z", 0),
            ("2000-02-29T12:34:56.789Z", 951_827_696_789),
            ("2000-02-29T12:34:56.7891234Z", 951_827_696_789),
            ("2024-01-01T01:00:00+01:00", 1_704_067_200_000),
            ("2023-12-31 19:00:00-05:00", 1_704_067_200_000),
            ("2024-01-01T00:00:00.000+0000", 1_704_067_200_000),
            ("2024-01-01T05:30:00+0530", 1_704_067_200_000),
            ("2023-12-31 19:00:00 -0500", 1_704_067_200_000),
            ("2024-01-01 01:00:00+01", 1_704_067_200_000),
            ("2024-01-01T01:00:00 01:00", 1_704_067_200_000),
            ("2024-01-01T01:00:00.5 0100", 1_704_067_200_500),
            ("2024-01-01 01:00:00  0100", 1_704_067_200_000),
            ("2024-01-01t00:00:00z", 1_704_067_200_000),
            ("2024-01-01T00:00:60.5Z", 1_704_067_260_500),
            ("1969-12-31T23:59:59.9995Z", -1),
            ("1704067200000", 1_704_067_200_000),
            ("-1h", now - 3_600_000),
            ("-1.5s", now - 1_500),
            ("-1w", now - 604_800_000),
            ("-1H30m5MS", now - 5_400_005),
        ] {
            assert_eq!(parse_moment(text, now), Ok(expected), "{text}");
        }
        for text in [
            "",
            "now",
            "2024-02-30T00:00:00Z",
            "2024-01-01",
            "2024-01-01T00:00:00",
            "2024-01-01_00:00:00Z",
            "2024-01-01T00:00:61Z",
            "2024-01-01T00:00:00+01:60",
            "2024-01-01T24:00:00Z",
            "2024-01-01T00:00:00.Z",
            "2024-01-01T00:00:00+0160",
            "2024-01-01T00:00:00+100",
            "2024-01-01T00:00:00 ",
            "2024-01-01T00:00:00 PM",
            "2024-01-01T00:00:00Z01",
            "-1y",
            "-1M",
            "-1M2d",
            "-",
            "99999999999999999999",
        ] {
            assert!(parse_moment(text, now).is_err(), "{text}");
        }
    }

    #[test]
    fn every_timestamp_is_printed() {
        assert_eq!(rfc3339(-1), "1969-12-31T23:59:59.999Z");
        assert_eq!(rfc3339(i64::MAX), "292278994-08-17T07:12:55.807Z");
        assert_eq!(rfc3339(i64::MIN), "-292275055-05-16T16:47:04.192Z");
    }

    #[test]
    fn timestamp_in_other_unit_is_refused_with_correct_value() {
        for (number, says) in [
            (
                1_700_000_000,
                "is a time in seconds; write it in milliseconds (1700000000000) or as 2023-11-14T22:13:20.000Z",
            ),
            (1_700_000_000_000_000, "microseconds"),
            (1_700_000_000_000_000_000, "nanoseconds"),
            (i64::MAX, "nanoseconds"),
        ] {
            let error = parse_moment(&number.to_string(), 0).expect_err("another unit");
            assert!(error.contains(says), "{error}");
        }
        for ms in [0, 5, 1_000, 99_999_999, 100_000_000_000, 1_700_000_000_000, 99_999_999_999_999] {
            assert_eq!(parse_moment(&ms.to_string(), 0), Ok(ms));
        }
    }

    #[test]
    fn durations_are_parsed_and_formatted() {
        for (text, ms) in [
            ("10", 10_000),
            ("250ms", 250),
            ("1.5s", 1_500),
            ("5m", 300_000),
            ("7d", 604_800_000),
            ("1w", 604_800_000),
            ("1h30m", 5_400_000),
        ] {
            assert_eq!(parse_span(text), Ok(Duration::from_millis(ms)), "{text}");
        }
        for text in ["", "s", "1y", "36501d", "-1s", "1e99d", "1.2.3s", "ten"] {
            assert!(parse_span(text).is_err(), "{text}");
        }
        assert_eq!(span(12), "12ms");
        assert_eq!(span(3_723_000), "1h02m");
    }

    proptest! {
        #[test]
        fn any_zone_is_refused_or_within_a_day(zone in "[-+ :.0-9Zä]{0,8}") {
            let parsed = parse_rfc3339(&format!("1970-01-01T00:00:00{zone}"));
            prop_assert!(parsed.is_none_or(|ms| ms.abs() < 86_400_000));
        }

        #[test]
        fn printed_time_is_parsed_unchanged(ms in 0i64..253_402_300_799_999) {
            prop_assert_eq!(parse_moment(&rfc3339(ms), 0), Ok(ms));
        }
    }
}
