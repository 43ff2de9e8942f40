//! Sizes and durations in settings, and the error texts for their values and names.

use std::time::Duration;

pub use flowstone_basics::units::duration::show as show_duration;
use flowstone_basics::units::duration::{self, BareNumber};
pub use flowstone_basics::units::size::show as show_bytes;
use flowstone_basics::units::size::{self, SplitByte};

/// Parses a size in bytes, such as `"1 GiB"`, `"1048576"` or `"1.5G"`. A fraction needs a unit above the byte.
pub fn parse_bytes(text: &str) -> Result<u64, String> {
    size::parse(text, SplitByte::Refused).map_err(|mistake| match mistake {
        size::Mistake::Malformed => {
            format!("`{text}` is not a size; write a number with a unit, as in `64 KiB` or `1 GiB`")
        }
        size::Mistake::UnknownUnit(unit) => {
            format!("`{unit}` is not a unit of size; use B, KB, MB, GB, TB, KiB, MiB, GiB or TiB")
        }
        size::Mistake::SplitByte => format!("`{text}` is not a whole number; use a larger unit, as in `1.5 GiB`"),
        size::Mistake::TooLarge => format!("`{text}` is too large"),
    })
}

/// Parses a duration, such as `"7d"`, `"1h30m"`, `"1.5h"` or `"0"`. Refuses a number without a unit, except 0. Refuses
/// a fraction of a millisecond, because settings are stored in whole ones.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    match duration::parse(text, BareNumber::Refused) {
        Ok(parsed) if parsed.subsec_nanos().is_multiple_of(1_000_000) => Ok(parsed),
        Ok(_) => Err(format!("`{text}` has a fraction of a millisecond; round it to whole milliseconds")),
        Err(duration::Mistake::Malformed) => {
            Err(format!("`{text}` is not a duration; write a number with a unit, as in `250ms`, `30s`, `10m`, `7d`"))
        }
        Err(duration::Mistake::Months) => {
            Err(format!("`{text}` may mean months or minutes; write months as days, as in `180d`, or minutes as `6m`"))
        }
        Err(duration::Mistake::TooLong) => Err(format!("`{text}` is too long")),
    }
}

/// Returns the known name that is most similar to `unknown`, if it is similar enough to be a likely typing error.
pub fn did_you_mean<'a>(unknown: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    known
        .into_iter()
        .map(|name| (edit_distance(unknown, name), name))
        .min()
        .filter(|(distance, name)| *distance <= 2.max(name.len() / 3))
        .map(|(_, name)| name)
}

/// Returns the Levenshtein distance in bytes.
fn edit_distance(a: &str, b: &str) -> usize {
    let mut row: Vec<usize> = (0..=b.len()).collect();
    for (i, x) in a.bytes().enumerate() {
        let mut diagonal = row[0];
        row[0] = i + 1;
        for (j, y) in b.bytes().enumerate() {
            let substituted = diagonal + usize::from(x != y);
            diagonal = row[j + 1];
            row[j + 1] = substituted.min(row[j] + 1).min(diagonal + 1);
        }
    }
    row[b.len()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_parse_with_units() {
        let check = |text: &str, want: Option<u64>| assert_eq!(parse_bytes(text).ok(), want, "{text}");
        check("1 GiB", Some(1 << 30));
        check("1gib", Some(1 << 30));
        check("64KiB", Some(65_536));
        check("10 MB", Some(10_000_000));
        check("10G", Some(10 << 30));
        check("512Mi", Some(512 << 20));
        check("1_000", Some(1_000));
        check("1.5 GiB", Some(3 << 29));
        check("1.5", None);
        check("1,5 GiB", None);
        check("GiB", None);
        check("-1", None);
        check("1 parsec", None);
        check("99999999999 TiB", None);
    }

    #[test]
    fn durations_parse_with_units() {
        let check = |text: &str, want: Option<u64>| {
            assert_eq!(parse_duration(text).ok().map(|d| d.as_millis() as u64), want, "{text}");
        };
        check("7d", Some(604_800_000));
        check("1h30m", Some(5_400_000));
        check("250 ms", Some(250));
        check("0", Some(0));
        check("1.5h", Some(5_400_000));
        check("0.5ms", None);
        check("1.5", None);
        check("5", None);
        check("", None);
        check("h", None);
        check("5 fortnights", None);
        check("99999999999999999w", None);
    }

    #[test]
    fn shown_values_parse_back() {
        for bytes in [0, 1, 1_000, 1_024, 65_536, 1 << 30, (1 << 30) + 1] {
            assert_eq!(parse_bytes(&show_bytes(bytes)), Ok(bytes));
        }
        for ms in [0, 1, 250, 1_000, 90_000, 5_400_000, 604_800_000] {
            let duration = Duration::from_millis(ms);
            assert_eq!(parse_duration(&show_duration(duration)), Ok(duration));
        }
    }

    #[test]
    fn suggestions_are_near_or_none() {
        let known = ["node.data_dir", "listen.client"];
        assert_eq!(did_you_mean("node.datadir", known), Some("node.data_dir"));
        assert_eq!(did_you_mean("listen.clients", known), Some("listen.client"));
        assert_eq!(did_you_mean("zzz", known), None);
    }
}
