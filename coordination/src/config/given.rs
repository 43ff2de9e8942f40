//! Stores the text that a Kafka client gave for a setting, so that the client reads the same text back.
//!
//! The text is an entry of its own beside the setting: `cleanup.policy:given = delete,compact` stands beside
//! `cleanup.policy = compact,delete`. Only the setting has an effect. A Kafka setting without effect has only the text.
//! The broker that serves the client checks the text; the controller does not interpret it.

use flowstone_protocol::BrokerId;

use super::topic::TopicOverrides;

const SUFFIX: &str = ":given";

/// Returns the key under which the given text of `setting` is stored.
pub fn key_of(setting: &str) -> String {
    format!("{setting}{SUFFIX}")
}

/// Returns the name among the cluster's settings of a Kafka setting without effect that is set for one broker.
pub fn of_broker(broker: BrokerId, setting: &str) -> String {
    format!("broker.{broker}.{setting}")
}

/// Returns whether `key` is the key of a given text.
pub fn is_key(key: &str) -> bool {
    key.ends_with(SUFFIX)
}

/// Returns the text that was given for `setting`, or else its canonical value.
pub fn text<'a>(settings: &'a TopicOverrides, setting: &str) -> Option<&'a str> {
    settings.get(&key_of(setting)).or_else(|| settings.get(setting)).map(String::as_str)
}

/// Returns `unset`, extended by the given texts in `settings` that the change makes outdated.
pub(crate) fn unset_with_outdated(settings: &TopicOverrides, set: &TopicOverrides, unset: &[String]) -> Vec<String> {
    let texts = set.keys().chain(unset).map(|setting| key_of(setting));
    let outdated = texts.filter(|text| settings.contains_key(text) && !set.contains_key(text));
    unset.iter().cloned().chain(outdated).collect()
}
