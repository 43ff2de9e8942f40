//! Settings of the archive: those of a topic, and the intervals of the cluster.

use std::time::Duration;

use flowstone_protocol::{Error, ErrorCode};

use super::units::{parse_duration, show_duration};

/// Topic setting that says whether the records go to the archive.
pub const ENABLE: &str = "remote.storage.enable";
/// Topic setting for the age after which archived records leave the brokers' disks.
pub const LOCAL_MS: &str = "local.retention.ms";
/// Topic setting for the size above which archived records leave the brokers' disks.
pub const LOCAL_BYTES: &str = "local.retention.bytes";
/// All topic settings of the archive.
pub const OF_TOPICS: [&str; 3] = [LOCAL_BYTES, LOCAL_MS, ENABLE];
/// Value of a local limit that means "the same as `retention.ms` or `retention.bytes`".
pub(crate) const AS_RETENTION: &str = "-2";

/// A setting of the cluster whose value is a duration.
#[derive(Debug)]
pub struct Interval {
    pub name: &'static str,
    pub default: &'static str,
    pub doc: &'static str,
    pub(super) min: Duration,
}

pub(super) const BACKUP_INTERVAL: Interval = Interval {
    name: "backup.interval",
    default: "5m",
    doc: "Time between two backups, once the archive is enabled.",
    min: Duration::from_secs(1),
};
pub(super) const BACKUP_RETENTION: Interval = Interval {
    name: "backup.retention",
    default: "1d",
    doc: "How long backups are kept. The newest complete one never expires.",
    min: Duration::ZERO,
};
pub(super) const SWEEP_INTERVAL: Interval = Interval {
    name: "archive.sweep_interval",
    default: "1h",
    doc: "Time between two sweeps, which delete expired backups and the objects that nothing needs.",
    min: Duration::from_secs(1),
};
pub(super) static INTERVALS: [Interval; 3] = [BACKUP_INTERVAL, BACKUP_RETENTION, SWEEP_INTERVAL];
/// Longest value of an [`Interval`], so that no time overflows: 100 years.
const INTERVAL_MAX: Duration = Duration::from_secs(36_500 * 86_400);

impl Interval {
    pub fn named(name: &str) -> Option<&'static Self> {
        INTERVALS.iter().find(|interval| interval.name == name)
    }

    /// Returns `value` in canonical form.
    pub(super) fn canonical(&self, value: &str) -> Result<String, Error> {
        let checked = parse_duration(value).and_then(|time| match time {
            _ if time < self.min => Err(format!("must be at least {}", show_duration(self.min))),
            _ if time > INTERVAL_MAX => Err(format!("must be at most {}", show_duration(INTERVAL_MAX))),
            _ => Ok(show_duration(time)),
        });
        checked.map_err(|why| {
            Error::new(ErrorCode::InvalidConfig, format!("cluster config {} = `{value}`: {why}", self.name))
        })
    }

    /// Returns the stored value `set`, or else the default.
    pub(super) fn value(&self, set: Option<&String>) -> Duration {
        set.and_then(|set| parse_duration(set).ok()).or_else(|| parse_duration(self.default).ok()).unwrap_or(self.min)
    }
}

/// Parses the local limit `key` of an archived topic. Returns `None` if only retention removes records from the disks.
/// `total` is the key and value of the topic's retention, if that is limited.
///
/// # Errors
/// `INVALID_CONFIG` if the local limit is above `total`, as in Kafka.
pub(super) fn local_limit(key: &str, value: &str, total: Option<(&str, u64)>) -> Result<Option<u64>, Error> {
    let limit = value.parse::<u64>().ok();
    match total {
        Some((total_key, total)) if value != AS_RETENTION && limit.is_none_or(|limit| limit > total) => {
            let text = format!(
                "{key} ({value}) is above {total_key} ({total}), which counts the records in the archive too; lower \
                 it, or raise {total_key}"
            );
            Err(Error::new(ErrorCode::InvalidConfig, text))
        }
        _ => Ok(limit),
    }
}
