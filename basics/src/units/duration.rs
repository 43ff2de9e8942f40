//! Parses and formats durations.

use std::time::Duration;

use crate::units::decimal::{Decimal, split_while};

const NANOS_PER_MS: u64 = 1_000_000;
/// Names of the units, each with its length in milliseconds, longest first.
const UNITS: [(&str, u64); 6] =
    [("w", 604_800_000), ("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1)];
/// Longest duration that is parsed.
const MAX: Duration = Duration::from_millis(u64::MAX);

/// Meaning of a text that is only a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BareNumber {
    /// Only `0` is accepted, as in settings.
    Refused,
    /// It counts seconds, as in flags.
    Seconds,
}

/// Why a text is not a duration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mistake {
    /// The text does not consist of numbers with known units.
    Malformed,
    /// The unit is `M`, which may be meant as months or as minutes.
    Months,
    /// The milliseconds do not fit into 64 bits.
    TooLong,
}

/// Parses a sum of numbers with units, such as `250ms`, `1.5h` or `1h 30m`. The units are `ms`, `s`, `m`, `h`, `d` and
/// `w`, in either case, except for `M`. Each part is rounded to the nearest nanosecond.
///
/// # Errors
/// The first [`Mistake`] in the text.
pub fn parse(text: &str, bare: BareNumber) -> Result<Duration, Mistake> {
    let text = text.trim();
    // Only sizes may group their digits.
    if text.contains('_') {
        return Err(Mistake::Malformed);
    }
    if let Some((number, "")) = Decimal::split(text)
        && (bare == BareNumber::Seconds || text == "0")
    {
        return add(Duration::ZERO, &number, "s");
    }
    let (mut sum, mut rest) = (Duration::ZERO, text);
    loop {
        let (number, after) = Decimal::split(rest).ok_or(Mistake::Malformed)?;
        let (unit, after) = split_while(after.trim_start(), |c| c.is_ascii_alphabetic());
        (sum, rest) = (add(sum, &number, unit)?, after.trim_start());
        if rest.is_empty() {
            return Ok(sum);
        }
    }
}

/// Formats the whole milliseconds of a duration in the shortest exact form with one unit: `7d`, `90m`, `250ms`.
///
/// Cluster settings are stored in this form, so every release must be able to parse it.
pub fn show(duration: Duration) -> String {
    let ms = u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    if ms == 0 {
        return "0".to_owned();
    }
    let (name, factor) = UNITS.into_iter().skip(1).find(|(_, factor)| ms.is_multiple_of(*factor)).unwrap_or(("ms", 1));
    format!("{}{name}", ms / factor)
}

fn add(sum: Duration, number: &Decimal<'_>, unit: &str) -> Result<Duration, Mistake> {
    if unit == "M" {
        return Err(Mistake::Months);
    }
    let (_, ms) = UNITS.into_iter().find(|(name, _)| name.eq_ignore_ascii_case(unit)).ok_or(Mistake::Malformed)?;
    let nanos = number.times(ms * NANOS_PER_MS).and_then(|nanos| nanos.checked_add(sum.as_nanos()));
    nanos.filter(|nanos| *nanos <= MAX.as_nanos()).map(Duration::from_nanos_u128).ok_or(Mistake::TooLong)
}
