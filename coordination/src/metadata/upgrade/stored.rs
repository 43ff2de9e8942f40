//! What the metadata stores about an unfinished upgrade.
//!
//! Brokers of the last release must carry it through their checkpoints, and their controller continues the upgrade. So
//! it consists of cluster settings in the form of [given texts](crate::config::given), which are never shown.

use std::collections::HashSet;
use std::fmt;
use std::time::Duration;

use flowstone_protocol::{BrokerId, Timestamp};

use crate::metadata::table::{BrokerEntry, MetadataTable};

const PREFIX: &str = "upgrade.";
/// Key that exists while the upgrade is held. Its value is the time of the hold, in milliseconds since 1970.
pub const HOLD: &str = "upgrade.hold:given";
/// Key of the time for which all brokers have run the new release, in milliseconds.
pub const WAITED: &str = "upgrade.waited:given";

/// Returns whether `key` is a cluster setting that belongs to an upgrade.
pub fn is_key(key: &str) -> bool {
    key.starts_with(PREFIX)
}

/// The release of a broker that supports a higher feature level than the cluster has.
///
/// The broker's registration then names the cluster's level, and only this entry has the true one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Release {
    /// The newest feature level that the release supports.
    pub level: i32,
    /// The broker's process. The entry no longer counts once another one is registered, which may have gone back.
    pub incarnation: u64,
    /// When a controller first saw the broker with this release. It is only shown.
    pub since: Timestamp,
}

impl Release {
    pub(in crate::metadata) fn key(broker: BrokerId) -> String {
        format!("{PREFIX}broker.{broker}:given")
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        let mut fields = text.split(' ');
        Some(Self {
            level: fields.next()?.parse().ok()?,
            incarnation: fields.next()?.parse().ok()?,
            since: Timestamp::new(fields.next()?.parse().ok()?),
        })
    }
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.level, self.incarnation, self.since.get())
    }
}

/// Returns the stored release of the registered process of `broker`.
pub fn release(table: &MetadataTable, broker: &BrokerEntry) -> Option<Release> {
    let release = Release::parse(table.config().settings().get(&Release::key(broker.id))?)?;
    (release.incarnation == broker.incarnation).then_some(release)
}

/// Returns when the upgrade was held; `None` if it is not. A value that cannot be read still holds it.
pub fn held_since(table: &MetadataTable) -> Option<Timestamp> {
    table.config().settings().get(HOLD).map(|since| Timestamp::new(since.parse().unwrap_or(0)))
}

/// Returns how long all brokers have run the new release; `None` if a broker has no stored [`Release`].
pub fn waited(table: &MetadataTable) -> Option<Duration> {
    let millis = table.config().settings().get(WAITED).and_then(|millis| millis.parse().ok()).unwrap_or(0);
    table.brokers().all(|broker| release(table, broker).is_some()).then_some(Duration::from_millis(millis))
}

/// Returns the stored keys that no longer apply, because a broker has gone back or was removed.
pub(in crate::metadata) fn stale_keys(table: &MetadataTable) -> Vec<String> {
    let keys = table.config().settings().keys().filter(|key| is_key(key) && *key != HOLD);
    let mut keys: Vec<String> = keys.cloned().collect();
    if !keys.is_empty() {
        let known = table.brokers().filter(|broker| release(table, broker).is_some());
        let mut valid: HashSet<String> = known.map(|broker| Release::key(broker.id)).collect();
        valid.extend(waited(table).map(|_| WAITED.to_owned()));
        keys.retain(|key| !valid.contains(key));
    }
    keys
}
