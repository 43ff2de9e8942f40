//! The *guards*: Kafka's settings that would lose or expose records if they were ignored, and that take effect from
//! feature level 6 on.
//!
//! Older releases store only the [given text](given) of such a setting. That text is *dormant*: it reads back, but has no
//! effect, because an upgrade must not begin to refuse records. Setting the value again stores the setting itself.

use std::time::Duration;

use flowstone_protocol::BrokerId;
use flowstone_storage::feature_level;

use super::cluster::{ClusterConfig, TOPIC};
use super::given;
use super::topic::{TopicOverrides, effective, topic_key};

/// Name of the limit on the age of a produced record.
pub const BEFORE_MAX: &str = "message.timestamp.before.max.ms";
/// Kafka 3's name of one limit for both directions.
pub const DIFFERENCE_MAX: &str = "message.timestamp.difference.max.ms";
/// Name of the limit on the number of unflushed records.
pub const FLUSH_MESSAGES: &str = "flush.messages";
/// Name of the limit on the age of unflushed records.
pub const FLUSH_MS: &str = "flush.ms";
/// Name of the setting that forbids uploads.
pub const COPY_DISABLE: &str = "remote.log.copy.disable";
/// Name of the read-only entry in which Kafka's protocol lists the guards that restrict a topic. Only a copier needs it,
/// to tell them from dormant ones.
pub const IN_EFFECT: &str = "flowstone.guards.in.effect";
/// Kafka's value for "no limit".
pub(super) const NO_LIMIT: &str = "9223372036854775807";
const AFTER_MAX: &str = "message.timestamp.after.max.ms";

/// One of the settings that guard records.
#[derive(Debug)]
pub struct Guard {
    /// Name among the settings of a topic.
    pub name: &'static str,
    /// Kafka's name among the settings of brokers; `None` if its clients can set it only for a topic.
    pub in_broker: Option<&'static str>,
}

/// All guards, sorted by name.
pub static GUARDS: [Guard; 5] = [
    Guard { name: FLUSH_MESSAGES, in_broker: Some("log.flush.interval.messages") },
    Guard { name: FLUSH_MS, in_broker: Some("log.flush.interval.ms") },
    Guard { name: BEFORE_MAX, in_broker: Some("log.message.timestamp.before.max.ms") },
    Guard { name: DIFFERENCE_MAX, in_broker: None },
    Guard { name: COPY_DISABLE, in_broker: None },
];

impl Guard {
    /// Returns the guard that topics have under this name.
    pub fn named(name: &str) -> Option<&'static Guard> {
        GUARDS.iter().find(|guard| guard.name == name)
    }

    /// Returns the guard whose default for all topics is the cluster's setting `key`.
    pub fn of_cluster(key: &str) -> Option<&'static Guard> {
        Self::named(key.strip_prefix(TOPIC)?)
    }

    /// Returns whether `text` is a valid value other than the default, which guards nothing.
    pub fn restricts(&self, text: &str) -> bool {
        topic_key(self.name).is_some_and(|key| key.parse(text.trim()).is_ok_and(|value| value != key.default))
    }

    /// Returns whether ignoring the value `text` puts records at risk. `is_relaxed` tells whether it applies to a topic
    /// with `flowstone.flush=relaxed`. Other topics flush each record before they acknowledge it anyway.
    pub fn is_needed(&self, text: &str, is_relaxed: bool) -> bool {
        self.restricts(text) && (is_relaxed || ![FLUSH_MESSAGES, FLUSH_MS].contains(&self.name))
    }

    /// Returns the dormant text among a topic's own settings.
    pub fn dormant_in_topic<'a>(&self, overrides: &'a TopicOverrides) -> Option<&'a str> {
        given::text(overrides, self.name).filter(|_| !overrides.contains_key(self.name))
    }

    /// Returns the dormant text among the settings of one broker, or else among the defaults of all brokers.
    pub fn dormant_in_brokers<'a>(&self, cluster: &'a ClusterConfig, broker: Option<BrokerId>) -> Option<&'a str> {
        let name = self.in_broker?;
        let setting = broker.map_or_else(|| name.to_owned(), |id| given::of_broker(id, name));
        given::text(cluster.settings(), &setting)
    }
}

/// Returns whether guards can be set in a cluster at this feature level.
pub fn are_kept(level: i32) -> bool {
    level >= feature_level::GUARDS.cast_signed()
}

/// Returns whether a topic with these settings asks for `flowstone.flush=relaxed`.
pub fn is_relaxed(defaults: &TopicOverrides, overrides: &TopicOverrides) -> bool {
    effective(defaults, overrides, "flowstone.flush") == "relaxed"
}

/// Returns the guards that restrict a topic with these settings.
pub fn in_effect<'a>(
    defaults: &'a TopicOverrides,
    overrides: &'a TopicOverrides,
) -> impl Iterator<Item = &'static Guard> + 'a {
    GUARDS.iter().filter(|guard| guard.restricts(effective(defaults, overrides, guard.name)))
}

/// Returns whether a topic with these settings limits its unflushed records. Flushing each one keeps any such limit.
pub(super) fn limits_unflushed(defaults: &TopicOverrides, overrides: &TopicOverrides) -> bool {
    [FLUSH_MESSAGES, FLUSH_MS].iter().any(|name| effective(defaults, overrides, name) != NO_LIMIT)
}

/// Returns how far a timestamp may be behind the clock. As in Kafka 3, [`DIFFERENCE_MAX`] applies unless [`BEFORE_MAX`]
/// has a limit.
pub(super) fn behind_max(defaults: &TopicOverrides, overrides: &TopicOverrides) -> Option<Duration> {
    limit(defaults, overrides, BEFORE_MAX).or_else(|| limit(defaults, overrides, DIFFERENCE_MAX))
}

/// Returns how far a timestamp may be ahead of the clock, if `message.timestamp.after.max.ms` has the value `after_max`.
/// [`DIFFERENCE_MAX`] lowers it, unless someone has set a limit there.
pub(super) fn ahead_max(defaults: &TopicOverrides, overrides: &TopicOverrides, after_max: Duration) -> Duration {
    let is_chosen = overrides.get(AFTER_MAX).or_else(|| defaults.get(AFTER_MAX)).is_some_and(|value| value != NO_LIMIT);
    match limit(defaults, overrides, DIFFERENCE_MAX) {
        Some(difference) if !is_chosen => difference.min(after_max),
        _ => after_max,
    }
}

fn limit(defaults: &TopicOverrides, overrides: &TopicOverrides, name: &str) -> Option<Duration> {
    let value = Some(effective(defaults, overrides, name)).filter(|value| *value != NO_LIMIT)?;
    value.parse().ok().map(Duration::from_millis)
}

/// Returns the keys of the dormant defaults in `cluster` that are replaced if its settings `changed` are set or unset.
/// They have Kafka's names for brokers, unlike the settings that replace them.
pub(crate) fn replaced_defaults<'a>(cluster: &ClusterConfig, changed: impl Iterator<Item = &'a String>) -> Vec<String> {
    let texts = changed.filter_map(|key| Guard::of_cluster(key)?.in_broker).map(given::key_of);
    texts.filter(|text| cluster.settings().contains_key(text)).collect()
}

/// Checks a value of [`FLUSH_MESSAGES`].
pub(super) fn record_count(value: &str) -> Result<String, String> {
    match value.parse::<i64>() {
        Ok(count @ 1..) => Ok(count.to_string()),
        // Kafka's words, which programs match.
        Ok(_) => Err("Value must be at least 1".to_owned()),
        Err(_) => Err("must be a number of records".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::topic::{FlushPolicy, TopicConfig};

    const HOUR: u128 = 3_600_000;

    fn resolved(settings: &[(&str, &str)]) -> TopicConfig {
        let overrides = settings.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        TopicConfig::resolve(&TopicOverrides::new(), &overrides).expect("valid")
    }

    #[test]
    fn difference_limits_each_direction_that_has_no_limit_of_its_own() {
        let check = |settings: &[(&str, &str)], behind: Option<u128>, ahead: u128| {
            let config = resolved(settings);
            assert_eq!(config.timestamp_behind_max.map(|time| time.as_millis()), behind, "{settings:?}");
            assert_eq!(config.timestamp_ahead_max.as_millis(), ahead, "{settings:?}");
        };
        check(&[], None, HOUR);
        check(&[(BEFORE_MAX, "5")], Some(5), HOUR);
        check(&[("message.timestamp.before.max.ms:given", "5")], None, HOUR);
        check(&[(DIFFERENCE_MAX, "7")], Some(7), 7);
        check(&[(DIFFERENCE_MAX, "7200000")], Some(2 * HOUR), HOUR);
        check(&[(DIFFERENCE_MAX, "7"), (BEFORE_MAX, "8"), (AFTER_MAX, "9")], Some(8), 9);
        check(&[(DIFFERENCE_MAX, "7"), (BEFORE_MAX, NO_LIMIT), (AFTER_MAX, NO_LIMIT)], Some(7), 7);
    }

    #[test]
    fn limit_on_unflushed_records_makes_a_relaxed_topic_flush() {
        let flush = |guard| resolved(&[("flowstone.flush", "relaxed"), guard]).flush;
        assert_eq!(flush((FLUSH_MESSAGES, "1")), FlushPolicy::Quorum);
        assert_eq!(flush((FLUSH_MS, "0")), FlushPolicy::Quorum);
        assert_eq!(flush((FLUSH_MS, NO_LIMIT)), FlushPolicy::Relaxed);
        assert_eq!(flush(("flush.ms:given", "0")), FlushPolicy::Relaxed);
    }

    #[test]
    fn topic_that_forbids_copies_is_not_archived() {
        let is_archived = |guard| resolved(&[("remote.storage.enable", "true"), guard]).is_archived;
        assert!(!is_archived((COPY_DISABLE, "true")));
        assert!(is_archived((COPY_DISABLE, "false")));
        assert!(is_archived(("remote.log.copy.disable:given", "true")));
    }
}
