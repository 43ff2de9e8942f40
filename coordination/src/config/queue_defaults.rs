//! The cluster's defaults for the queues that Kafka's clients create. As in Kafka, the key of a default is the queue's
//! key with the prefix `group.`.

use super::queue::{
    BACKOFF, COPIES_DEAD_RECORDS, DEAD_LETTER_TOPIC, DELIVERIES_MAX, DROPS_FAILED, ISOLATION, LOCK, LOCKS_MAX,
    QUEUE_KEYS, QueueKey, STARTS_AT,
};

/// Prefix of the defaults among the cluster's settings.
pub const PREFIX: &str = "group.";
/// The keys that can have a default. The bound of a hold has none, because then any reader could stop producers.
const NAMES: [&str; 9] = [
    COPIES_DEAD_RECORDS,
    DEAD_LETTER_TOPIC,
    BACKOFF,
    DROPS_FAILED,
    STARTS_AT,
    DELIVERIES_MAX,
    ISOLATION,
    LOCKS_MAX,
    LOCK,
];

/// Returns the settings of queues that can have a default.
pub fn keys() -> impl Iterator<Item = &'static QueueKey> {
    QUEUE_KEYS.iter().filter(|key| NAMES.contains(&key.name))
}

/// Returns the setting of queues whose default the cluster's setting `name` is.
pub fn key_of(name: &str) -> Option<&'static QueueKey> {
    let name = name.strip_prefix(PREFIX)?;
    keys().find(|key| key.name == name)
}
