//! The names and spellings of a space's limits, which flags, tables and the file of `apply` share.

use crate::commands::quota;
use crate::output;
use crate::values::size;
use flowstone_client::spaces::{Limit, SpaceDescription};

/// Each limit with the name of its flag, which is also its key in a file.
pub(crate) const KEYS: [(&str, Limit); 6] = [
    ("partitions", Limit::Partitions),
    ("disk", Limit::DiskBytes),
    ("in", Limit::BytesIn),
    ("out", Limit::BytesOut),
    ("groups", Limit::Groups),
    ("transactional-ids", Limit::TransactionalIds),
];

pub(crate) fn key(limit: Limit) -> &'static str {
    KEYS.iter().find(|(_, known)| *known == limit).map_or(limit.as_str(), |(key, _)| key)
}

/// Parses the value of a limit.
pub(crate) fn parse(limit: Limit, text: &str) -> Result<u64, String> {
    match limit {
        Limit::DiskBytes => size::parse(text).ok_or_else(|| "write a size, as in 500GB or 2TiB".to_owned()),
        Limit::BytesIn | Limit::BytesOut => quota::byte_rate(text),
        _ => text.trim().parse().map_err(|_| "write a whole number".to_owned()),
    }
}

/// Formats the value of a limit so that [`parse`] reads it back.
pub(crate) fn exact(limit: Limit, value: u64) -> String {
    const TB: u64 = 1_000_000_000_000;
    const TIB: u64 = 1 << 40;
    let is_size = matches!(limit, Limit::DiskBytes | Limit::BytesIn | Limit::BytesOut);
    if !is_size || value == 0 {
        value.to_string()
    } else if value.is_multiple_of(TIB) {
        format!("{}TiB", value / TIB)
    } else if value.is_multiple_of(TB) {
        format!("{}TB", value / TB)
    } else {
        quota::size(value)
    }
}

/// Formats a space's use of `limit`; `?` if it is unknown.
pub(crate) fn used(described: &SpaceDescription, limit: Limit) -> String {
    let Some(used) = described.used.of(limit) else { return "?".to_owned() };
    match described.space.limits.get(limit) {
        _ if limit != Limit::DiskBytes => used.to_string(),
        // A full space would seem to have room with 1.8TiB of 2TB.
        Some(max) if !exact(limit, max).ends_with("iB") => decimal_bytes(used),
        _ => output::bytes(used).replace(' ', ""),
    }
}

/// Formats a space's use beside its limit, as in `12/500`. Without a limit, only the use is shown.
pub(crate) fn beside_use(described: &SpaceDescription, limit: Limit) -> String {
    let used = used(described, limit);
    match described.space.limits.get(limit) {
        Some(max) => format!("{used}/{}", exact(limit, max)),
        None => used,
    }
}

/// Says what is refused while `limit` is reached.
pub(crate) fn refused(limit: Limit) -> &'static str {
    match limit {
        Limit::Partitions => "new topics and partitions",
        Limit::DiskBytes => "its producers",
        Limit::Groups => "new groups",
        Limit::TransactionalIds => "new transactional ids",
        _ => "its clients",
    }
}

pub(super) fn decimal_bytes(bytes: u64) -> String {
    let units = [(1e12, "TB"), (1e9, "GB"), (1e6, "MB"), (1e3, "kB")];
    match units.into_iter().find(|(factor, _)| bytes as f64 >= *factor) {
        Some((factor, unit)) => format!("{:.1}{unit}", bytes as f64 / factor),
        None => format!("{bytes}B"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_limit_has_a_key() {
        assert_eq!(KEYS.map(|(_, limit)| limit), Limit::ALL);
    }

    #[test]
    fn limit_is_printed_as_it_was_typed() {
        for text in ["2TB", "3TiB", "100GB", "512MiB", "1001B", "0"] {
            assert_eq!(parse(Limit::DiskBytes, text).map(|bytes| exact(Limit::DiskBytes, bytes)).as_deref(), Ok(text));
        }
        assert_eq!(exact(Limit::Groups, 1000), "1000");
        for (limit, text) in [(Limit::DiskBytes, "-1"), (Limit::BytesIn, "0"), (Limit::Partitions, "1k")] {
            assert!(parse(limit, text).is_err(), "{text}");
        }
    }

    #[test]
    fn use_has_the_units_of_its_limit_and_shows_what_is_unknown() {
        let mut described = SpaceDescription::default();
        assert_eq!(beside_use(&described, Limit::DiskBytes), "?");
        described.used.disk_bytes = Some(2_000_000_000_000);
        for (max, shown) in [(2_000_000_000_000, "2.0TB/2TB"), (2 << 40, "1.8TiB/2TiB")] {
            described.space.limits.disk_bytes = Some(max);
            assert_eq!(beside_use(&described, Limit::DiskBytes), shown);
        }
        assert_eq!(beside_use(&described, Limit::Partitions), "0");
    }
}
