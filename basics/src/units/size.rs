//! Parses and formats numbers of bytes.

use crate::units::decimal::Decimal;

/// Treatment of a number with a point whose unit is the byte, such as `1.5` or `1.000 B`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SplitByte {
    /// It is refused, as in settings. `retention.bytes=1.5` lacks its unit, and would delete nearly all records.
    Refused,
    /// It is rounded, as in flags.
    Rounded,
}

/// Why a text is not a size.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Mistake {
    /// The text does not begin with a number, or the number has a comma or a second point.
    Malformed,
    /// The number is followed by this text, given in lower case.
    UnknownUnit(String),
    /// See [`SplitByte::Refused`].
    SplitByte,
    /// The bytes do not fit into 64 bits.
    TooLarge,
}

/// Parses a number with an optional unit in either case, such as `1_000`, `1.5GB` or `64 KiB`. The result is rounded to
/// the nearest byte.
///
/// `KB` stands for 1000 bytes. `KiB`, `Ki` and `K` stand for 1024, as in the options of Java, Docker and systemd.
///
/// # Errors
/// The first [`Mistake`] in the text.
pub fn parse(text: &str, split_byte: SplitByte) -> Result<u64, Mistake> {
    let (number, unit) = Decimal::split(text.trim()).ok_or(Mistake::Malformed)?;
    let unit = unit.trim_start().to_ascii_lowercase();
    let factor = match unit.as_str() {
        "" | "b" if number.has_point() && split_byte == SplitByte::Refused => return Err(Mistake::SplitByte),
        "" | "b" => 1,
        "kb" => 1_000,
        "mb" => 1_000_000,
        "gb" => 1_000_000_000,
        "tb" => 1_000_000_000_000,
        "k" | "ki" | "kib" => 1 << 10,
        "m" | "mi" | "mib" => 1 << 20,
        "g" | "gi" | "gib" => 1 << 30,
        "t" | "ti" | "tib" => 1 << 40,
        _ if unit.starts_with(['.', ',']) => return Err(Mistake::Malformed),
        _ => return Err(Mistake::UnknownUnit(unit)),
    };
    number.times(factor).and_then(|bytes| u64::try_from(bytes).ok()).ok_or(Mistake::TooLarge)
}

/// Formats a size in the shortest exact form: `64 KiB`, `1 GiB`, `1000`.
pub fn show(bytes: u64) -> String {
    for (name, factor) in [("TiB", 1u64 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)] {
        if bytes >= factor && bytes.is_multiple_of(factor) {
            return format!("{} {name}", bytes / factor);
        }
    }
    bytes.to_string()
}
