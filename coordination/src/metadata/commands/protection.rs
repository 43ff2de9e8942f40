//! Refuses the requests that would cost a protected topic records or replicas, and forbidden deletions.
//!
//! These stay allowed, because they remove nothing that the topic promises to keep, or are the only way on:
//!
//! - an erasure;
//! - a lower local retention, which removes only records that the archive has;
//! - cancelling a move, which leads back to the replicas that the partition had;
//! - the recovery of a partition whose majority is lost;
//! - the trims and settings with which a mirror's copier follows its source.

use flowstone_protocol::{Error, ErrorCode, protection};

use super::super::table::{MetadataTable, Topic};
use crate::config::archive::ENABLE;
use crate::config::guards::COPY_DISABLE;
use crate::config::protection::{PROTECTED, is_deletion_disabled, is_protected};
use crate::config::topic::{TOPIC_KEYS, TopicOverrides, effective};

/// Settings with which a lower value removes records sooner. -1 means no limit.
const KEPT_HIGH: [&str; 6] = [
    "retention.ms",
    "retention.bytes",
    "delete.retention.ms",
    "min.compaction.lag.ms",
    "max.compaction.lag.ms",
    "min.cleanable.dirty.ratio",
];

/// Checks that `topic` may be deleted.
pub(super) fn check_may_delete(table: &MetadataTable, topic: &Topic) -> Result<(), Error> {
    let is_disabled = is_deletion_disabled(table.config().settings());
    protection::check_deletion(&topic.name, is_protected(&topic.overrides), is_disabled)
}

/// Checks that `topic` may be trimmed. `mirror` is the name that a copier has given, and empty for other callers.
///
/// # Errors
/// `TOPIC_PROTECTED`.
pub fn check_may_trim(topic: &Topic, mirror: &str) -> Result<(), Error> {
    protection::check_trim(&topic.name, is_protected_from(topic, mirror))
}

/// Checks that a partition of `topic` may go from `before` to `after` replicas.
pub(super) fn check_may_resize(topic: &Topic, before: usize, after: usize) -> Result<(), Error> {
    protection::check_replicas(&topic.name, is_protected(&topic.overrides), before, after)
}

/// Checks that one request may change `topic` into `altered`. `mirror` is as in [`check_may_trim`].
pub(super) fn check_may_alter(
    table: &MetadataTable,
    topic: &Topic,
    altered: &Topic,
    mirror: &str,
) -> Result<(), Error> {
    if !is_protected_from(topic, mirror) {
        return Ok(());
    }
    let defaults = table.inherited(topic);
    let mut changes = changes((&defaults, &topic.overrides), (&defaults, &altered.overrides));
    if is_protected(&altered.overrides) {
        return match changes.find(Change::is_harmful) {
            Some(change) => Err(protection::protected(&topic.name, &change.as_forbidden())),
            None => Ok(()),
        };
    }
    if changes.any(|change| change.key != PROTECTED) || altered.partitions.len() != topic.partitions.len() {
        let forbidden = "the request that ends its protection must change nothing else";
        return Err(protection::protected(&topic.name, forbidden));
    }
    Ok(())
}

/// Checks that no protected topic inherits a harmful change if the cluster's defaults become `defaults`.
pub(super) fn check_defaults(table: &MetadataTable, defaults: &TopicOverrides) -> Result<(), Error> {
    for topic in table.topics().filter(|topic| is_protected(&topic.overrides)) {
        let inherited = table.inherited(topic);
        let mut changes = changes((&inherited, &topic.overrides), (defaults, &topic.overrides));
        if let Some(change) = changes.find(Change::is_harmful) {
            let name = &topic.name;
            let text = format!(
                "topic `{name}` is protected and inherits this default, so {}; give the topic its own value first: \
                 flowstone topic alter {name} -c {}={}",
                change.as_forbidden(),
                change.key,
                change.before
            );
            return Err(Error::new(ErrorCode::TopicProtected, text).with_topic(name.as_str()));
        }
    }
    Ok(())
}

/// Returns the values that `topic` inherits for the settings that decide which records stay.
pub(super) fn inherited_cleaning(table: &MetadataTable, topic: &Topic) -> TopicOverrides {
    let defaults = table.inherited(topic);
    let keys = KEPT_HIGH.into_iter().chain(["cleanup.policy"]).filter(|key| !topic.overrides.contains_key(*key));
    keys.map(|key| (key.to_owned(), effective(&defaults, &topic.overrides, key).to_owned())).collect()
}

/// Returns those of the `earlier` results of [`inherited_cleaning`] without which `topic` would lose records now.
pub(super) fn cleaning_to_keep(table: &MetadataTable, topic: &Topic, earlier: &TopicOverrides) -> TopicOverrides {
    let defaults = table.inherited(topic);
    let changes = changes((earlier, &topic.overrides), (&defaults, &topic.overrides));
    let harmful = changes.filter(|change| earlier.contains_key(change.key) && change.is_harmful());
    harmful.map(|change| (change.key.to_owned(), change.before.to_owned())).collect()
}

/// Returns whether the protection of `topic` binds a caller. It does not bind the copier that fills the topic.
fn is_protected_from(topic: &Topic, mirror: &str) -> bool {
    is_protected(&topic.overrides) && topic.live_mirror().is_none_or(|own| own.name != mirror)
}

/// A setting whose effective value changes.
struct Change<'a> {
    key: &'static str,
    before: &'a str,
    after: &'a str,
}

/// The cluster's defaults, and a topic's own settings.
type Settings<'a> = (&'a TopicOverrides, &'a TopicOverrides);

fn changes<'a>(before: Settings<'a>, after: Settings<'a>) -> impl Iterator<Item = Change<'a>> {
    let all = TOPIC_KEYS.iter().map(move |key| Change {
        key: key.name,
        before: effective(before.0, before.1, key.name),
        after: effective(after.0, after.1, key.name),
    });
    all.filter(|change| change.before != change.after)
}

impl Change<'_> {
    fn is_harmful(&self) -> bool {
        match self.key {
            "cleanup.policy" => true,
            // The topic would leave the backups, and sweeps would delete its archived records.
            ENABLE => self.before == "true",
            COPY_DISABLE => self.after == "true",
            key => KEPT_HIGH.contains(&key) && amount(self.after) < amount(self.before),
        }
    }

    fn as_forbidden(&self) -> String {
        format!("`{}` cannot go from `{}` to `{}`", self.key, self.before, self.after)
    }
}

/// Parses the canonical value of one of [`KEPT_HIGH`]. Only numbers above 2^53 are rounded, which no topic reaches.
fn amount(value: &str) -> f64 {
    if value == "-1" { f64::INFINITY } else { value.parse().unwrap_or(0.0) }
}
