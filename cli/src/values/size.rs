//! Parses sizes in flags, with the units that a broker's configuration accepts.

use std::ops::RangeInclusive;

use flowstone_basics::units::size::{self, SplitByte};

/// Parses a number of bytes that fits into an `i64`, such as `1000`, `1.5MB`, `10MiB` or `10G`.
pub(crate) fn parse(text: &str) -> Option<u64> {
    size::parse(text, SplitByte::Rounded).ok().filter(|bytes| i64::try_from(*bytes).is_ok())
}

/// Returns a parser for a flag whose value is a size in `range`.
pub(crate) fn within(range: RangeInclusive<u32>) -> impl Fn(&str) -> Result<u32, String> + Clone {
    move |text| {
        let bytes = parse(text).and_then(|bytes| u32::try_from(bytes).ok()).filter(|bytes| range.contains(bytes));
        bytes.ok_or_else(|| format!("write {} to {} bytes, as in 100 or 64K", range.start(), range.end()))
    }
}
