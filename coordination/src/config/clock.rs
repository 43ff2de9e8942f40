//! The cluster's settings about its brokers' clocks. They describe these machines, so no copy of a cluster takes them.

use std::collections::BTreeSet;

use flowstone_protocol::{BrokerId, Error, ErrorCode};

/// Config key for the brokers whose clocks count for nothing: ids, separated by commas.
pub const IGNORED: &str = "clock.ignored_brokers";
/// Config key for a number that an operator changes to confirm all clocks that have leapt until then. It is not listed,
/// so that applying an old export confirms nothing.
pub const CONFIRMATION: &str = "clock.confirmation";
pub const KEYS: [&str; 2] = [IGNORED, CONFIRMATION];

pub fn is_key(key: &str) -> bool {
    KEYS.contains(&key)
}

/// Parses a value of [`IGNORED`].
pub fn brokers(value: &str) -> Option<BTreeSet<BrokerId>> {
    value.split(',').map(|id| id.trim().parse::<i32>().ok().filter(|id| *id >= 0).map(BrokerId::new)).collect()
}

/// Checks the value of one of [`KEYS`], and returns its canonical form.
pub(super) fn canonical(key: &str, value: &str) -> Result<String, Error> {
    let invalid = |advice: &str| {
        Error::new(ErrorCode::InvalidConfig, format!("cluster config {key} = `{}`: {advice}", value.escape_debug()))
    };
    if key == CONFIRMATION {
        let number =
            value.parse::<u64>().map_err(|_| invalid("not a number; run `flowstone cluster clock confirm`"))?;
        return Ok(number.to_string());
    }
    let brokers = brokers(value).ok_or_else(|| invalid("write ids of brokers, as in `2,3`, or unset the key"))?;
    Ok(brokers.iter().map(BrokerId::to_string).collect::<Vec<_>>().join(","))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_sorted_and_anything_else_is_refused() {
        assert_eq!(canonical(IGNORED, "3, 2,3").as_deref(), Ok("2,3"));
        for value in ["", "2,", "-1", "all"] {
            assert!(canonical(IGNORED, value).is_err(), "{value}");
            assert!(canonical(CONFIRMATION, value).is_err(), "{value}");
        }
    }
}
