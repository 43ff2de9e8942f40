//! The *guards*: Kafka's settings that would lose or expose records if they were ignored.
//!
//! Releases up to 0.4.0 have stored only the [given text](given) of such a setting. That text is *dormant*: it reads back,
//! but has no effect. Setting the value again stores the setting itself. The controller does that when the cluster
//! reaches [`SAFE_DEFAULTS`](flowstone_basics::levels::gates::SAFE_DEFAULTS).

use flowstone_protocol::BrokerId;

use super::cluster::{ClusterConfig, TOPIC};
use super::given;
use super::topic::{TopicOverrides, effective, topic_key};

pub use super::topic::guard_values::{BEFORE_MAX, COPY_DISABLE, DIFFERENCE_MAX, FLUSH_MESSAGES, FLUSH_MS, is_relaxed};

/// Name of the read-only entry in which Kafka's protocol lists the guards that restrict a topic. Only a copier needs it,
/// to tell them from dormant ones.
pub const IN_EFFECT: &str = "flowstone.guards.in.effect";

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
    // STORED(0.4.0): It stored only the given text of a guard.
    pub fn dormant_in_topic<'a>(&self, overrides: &'a TopicOverrides) -> Option<&'a str> {
        given::text(overrides, self.name).filter(|_| !overrides.contains_key(self.name))
    }

    /// Returns the dormant text among the settings of one broker, or else among the defaults of all brokers.
    // STORED(0.4.0): It stored only the given text of a guard's default.
    pub fn dormant_in_brokers<'a>(&self, cluster: &'a ClusterConfig, broker: Option<BrokerId>) -> Option<&'a str> {
        let name = self.in_broker?;
        let setting = broker.map_or_else(|| name.to_owned(), |id| given::of_broker(id, name));
        given::text(cluster.settings(), &setting)
    }
}

/// Returns the guards that restrict a topic with these settings.
pub fn in_effect<'a>(
    defaults: &'a TopicOverrides,
    overrides: &'a TopicOverrides,
) -> impl Iterator<Item = &'static Guard> + 'a {
    GUARDS.iter().filter(|guard| guard.restricts(effective(defaults, overrides, guard.name)))
}

/// Returns the keys of the dormant defaults in `cluster` that are replaced if its settings `changed` are set or unset.
/// They have Kafka's names for brokers, unlike the settings that replace them.
pub(crate) fn replaced_defaults<'a>(cluster: &ClusterConfig, changed: impl Iterator<Item = &'a String>) -> Vec<String> {
    let texts = changed.filter_map(|key| Guard::of_cluster(key)?.in_broker).map(given::key_of);
    texts.filter(|text| cluster.settings().contains_key(text)).collect()
}
