//! Reads dates, times and intervals as PostgreSQL prints them with `DateStyle=ISO` and `IntervalStyle=iso_8601`.
//!
//! Each function returns `None` for any other text. PostgreSQL's years reach far beyond those of time libraries.

use std::io::Write;

const DAY_US: i64 = 86_400_000_000;
/// A twelfth of 365.25 days, which is what Debezium takes a month for.
const MONTH_US: i64 = 2_629_800_000_000;

/// Returns the days from 1970 to a date such as `0044-03-15 BC`.
pub(super) fn days(text: &str) -> Option<i64> {
    let (year, rest) = split_year(text)?;
    days_until(year, rest)
}

/// Returns the microseconds from midnight to a time such as `03:04:05.678`.
pub(super) fn micros_of_day(text: &str) -> Option<i64> {
    let (hours, minutes, seconds) = (text.get(..2)?, text.get(3..5)?, text.get(6..)?);
    let minutes = i64::from(hours.parse::<u8>().ok()?) * 60 + i64::from(minutes.parse::<u8>().ok()?);
    Some(minutes * 60_000_000 + micros_of_seconds(seconds)?)
}

/// Returns the microseconds from 1970 to a timestamp without a zone. The last years need more than 64 bits.
pub(super) fn micros(text: &str) -> Option<i128> {
    let (year, rest) = split_year(text)?;
    let (date, time) = rest.split_once(' ')?;
    Some(i128::from(days_until(year, date)?) * i128::from(DAY_US) + i128::from(micros_of_day(time)?))
}

/// Writes a timestamp in UTC as ISO 8601 does, with at least `digits` digits after the second.
pub(super) fn write_instant(text: &str, digits: usize, out: &mut Vec<u8>) -> Option<()> {
    let (year, rest) = split_year(text)?;
    let (date, time) = rest.strip_suffix("+00")?.split_once(' ')?;
    let (time, fraction) = time.split_once('.').unwrap_or((time, ""));
    let is_plain =
        [date, time, fraction].iter().all(|part| part.bytes().all(|byte| matches!(byte, b'0'..=b':' | b'-')));
    is_plain.then_some(())?;
    let sign = match year {
        ..0 => "-",
        0..10_000 => "",
        _ => "+",
    };
    let point = if digits > 0 || !fraction.is_empty() { "." } else { "" };
    write!(out, "\"{sign}{:04}-{date}T{time}{point}{fraction:0<digits$}Z\"", year.abs()).ok()
}

/// Writes a time with an offset, such as `03:04:05+01`, as ISO 8601 does: with that offset, or else in UTC.
pub(super) fn write_zoned_time(text: &str, keeps_offset: bool, out: &mut Vec<u8>) -> Option<()> {
    let (time, offset) = text.split_at(text.find(['+', '-'])?);
    let mut parts = offset[1..].split(':').zip([3600, 60, 1]);
    let ahead = parts.try_fold(0, |sum: i64, (part, unit)| Some(sum + i64::from(part.parse::<u8>().ok()?) * unit))?;
    let local = micros_of_day(time)?;
    if keeps_offset && ahead != 0 {
        let text = format!("{text}{}", if offset.contains(':') { "" } else { ":00" });
        return serde_json::to_writer(out, &text).ok();
    }
    let utc = local - ahead * if offset.starts_with('-') { -1_000_000 } else { 1_000_000 };
    // Only PostgreSQL has the time 24:00.
    let utc = if ahead == 0 { utc } else { utc.rem_euclid(DAY_US) };
    let (seconds, fraction) = (utc / 1_000_000, format!(".{:06}", utc % 1_000_000));
    let fraction = fraction.trim_end_matches('0').trim_end_matches('.');
    write!(out, "\"{:02}:{:02}:{:02}{fraction}Z\"", seconds / 3600, seconds / 60 % 60, seconds % 60).ok()
}

/// Returns the microseconds of an interval such as `P1Y-2M3DT4H5M-6.5S`, or the nearest number of 64 bits.
pub(super) fn interval_micros(text: &str) -> Option<i64> {
    let (mut sum, mut is_time) = (0_i128, false);
    for part in text.strip_prefix('P')?.split_inclusive(|letter: char| letter.is_ascii_uppercase()) {
        let (number, letter) = part.split_at_checked(part.len() - 1)?;
        let unit = match (letter, is_time) {
            ("T", _) => {
                is_time = true;
                continue;
            }
            ("S", _) => {
                let size = micros_of_seconds(number.trim_start_matches('-'))?;
                sum += i128::from(if number.starts_with('-') { -size } else { size });
                continue;
            }
            ("Y", _) => 12 * MONTH_US,
            ("M", false) => MONTH_US,
            ("D", _) => DAY_US,
            ("H", _) => 3_600_000_000,
            ("M", true) => 60_000_000,
            _ => return None,
        };
        sum = sum.checked_add(i128::from(number.parse::<i64>().ok()?) * i128::from(unit))?;
    }
    Some(sum.clamp(i64::MIN.into(), i64::MAX.into()) as i64)
}

/// Returns the year as ISO 8601 counts it, where 1 BC is 0, and the text between its `-` and a ` BC`.
fn split_year(text: &str) -> Option<(i64, &str)> {
    let (year, rest) = text.split_once('-')?;
    let year = i64::from(year.parse::<u32>().ok()?);
    Some(rest.strip_suffix(" BC").map_or((year, rest), |rest| (1 - year, rest)))
}

/// Counts in years that begin in March, so that a leap day is the last of its year.
fn days_until(year: i64, month_and_day: &str) -> Option<i64> {
    const DAYS_TO_1970: i64 = 719_468;
    let (month, day) = month_and_day.split_once('-')?;
    let (month, day) = (i64::from(month.parse::<u8>().ok()?), i64::from(day.parse::<u8>().ok()?));
    let (year, month) = if month > 2 { (year, month - 3) } else { (year - 1, month + 9) };
    let leap_days = year.div_euclid(4) - year.div_euclid(100) + year.div_euclid(400);
    Some(year * 365 + leap_days + (153 * month + 2) / 5 + day - 1 - DAYS_TO_1970)
}

fn micros_of_seconds(text: &str) -> Option<i64> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, "0"));
    let scale = 10_i64.pow(6_usize.checked_sub(fraction.len())? as u32);
    Some(i64::from(whole.parse::<u8>().ok()?) * 1_000_000 + i64::from(fraction.parse::<u32>().ok()?) * scale)
}
