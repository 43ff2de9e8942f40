//! Translates Kafka's config operations (set, delete, append, subtract) into the settings that the controller must set
//! or unset.

use std::collections::HashSet;

use bytestring::ByteString;
use flowstone_coordination::config::topic::{TOPIC_KEYS, TopicKey, TopicOverrides, check_length, known_key};
use flowstone_kafka::messages::{CreatableTopicConfig, IncrementalAlterableConfig};

use super::entry::ValueType;
use super::ignored_keys::{self, IgnoredKey};
use super::topic_keys::in_kafka;
use crate::admin::config::Changes;
use crate::kafka::admin::refusal::Refusal;
use crate::names::repeated;

// Operations in Kafka's protocol.
const SET: i8 = 0;
const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;

/// Maximum number of config operations that a request may contain for one resource, such as a topic. The limit exceeds
/// the number of settings that a Kafka broker has.
const EDITS_MAX: usize = 1_000;

/// One operation of `IncrementalAlterConfigs` on one setting: set, delete, append or subtract.
pub(super) type Edit = IncrementalAlterableConfig;

/// How Flowstone treats a Kafka setting: it either stores the value, or accepts and ignores it.
pub(super) enum Meaning {
    Stored(&'static TopicKey),
    Ignored(&'static IgnoredKey),
}

pub(super) fn set(name: ByteString, value: Option<ByteString>) -> Edit {
    Edit { name, config_operation: SET, value }
}

/// Returns whether Flowstone stores or ignores the Kafka topic setting `name`. Fails if the setting is unknown.
pub(super) fn in_topic(name: &str) -> Result<Meaning, Refusal> {
    match ignored_keys::of_topics(name) {
        Some(key) => Ok(Meaning::Ignored(key)),
        None => Ok(Meaning::Stored(known_key(name)?)),
    }
}

/// Converts the configs in a Kafka `CreateTopics` request to the settings to store for the new topic.
pub(in crate::kafka::admin) fn of_new_topic(configs: Vec<CreatableTopicConfig>) -> Result<TopicOverrides, Refusal> {
    let edits: Vec<Edit> = configs.into_iter().map(|config| set(config.name, config.value)).collect();
    Ok(translate(&edits, in_topic, &[])?.set)
}

/// Translates Kafka's config operations into keys to set and unset. The closure `meaning` looks up whether Flowstone
/// stores or ignores a setting.
///
/// `APPEND` and `SUBTRACT` change a setting's existing value. They take that value from the first map in `current` that
/// has the setting. If no map has it, they use the setting's default.
pub(super) fn translate(
    edits: &[Edit],
    meaning: impl Fn(&str) -> Result<Meaning, Refusal>,
    current: &[&TopicOverrides],
) -> Result<Changes, Refusal> {
    if edits.len() > EDITS_MAX {
        return Err(Refusal::invalid_request(format!("more than {EDITS_MAX} configs for one resource")));
    }
    let (mut changes, mut seen) = (Changes::default(), HashSet::new());
    for edit in edits {
        let name = repeated(&edit.name);
        if !seen.insert(name) {
            return Err(Refusal::invalid_request(format!("config `{name}` is given twice; give it once")));
        }
        match (edit.config_operation, &edit.value) {
            // As in Kafka, any name can be deleted. MirrorMaker deletes each setting that is a default at its source.
            (DELETE, _) => {
                if let Ok(Meaning::Stored(key)) = meaning(name) {
                    changes.unset.push(key.name.to_owned());
                }
            }
            (operation @ (SET | APPEND | SUBTRACT), Some(value)) => match meaning(name)? {
                Meaning::Ignored(key) => key.accept(value)?,
                Meaning::Stored(key) => {
                    changes.set.insert(key.name.to_owned(), new_value(key, operation, value, current)?);
                }
            },
            (SET | APPEND | SUBTRACT, None) => {
                return Err(Refusal::invalid_config(format!("config `{name}` is null; give it a value")));
            }
            (other, _) => return Err(Refusal::invalid_request(format!("unknown operation {other} on `{name}`"))),
        }
    }
    Ok(changes)
}

/// Extends `changes` so that every topic setting without a new value is reset to its default.
pub(super) fn unset_others(changes: &mut Changes) {
    let others = TOPIC_KEYS.iter().filter(|key| !changes.set.contains_key(key.name));
    changes.unset = others.map(|key| key.name.to_owned()).collect();
}

fn new_value(key: &TopicKey, operation: i8, value: &str, current: &[&TopicOverrides]) -> Result<String, Refusal> {
    check_length(key.name, value)?;
    if operation == SET {
        return Ok(value.to_owned());
    }
    if in_kafka(key).1 != ValueType::List {
        return Err(Refusal::invalid_config(format!("config `{}` is not a list; set it as a whole", key.name)));
    }
    let before = current.iter().find_map(|values| values.get(key.name)).map_or(key.default, String::as_str);
    let named: Vec<&str> = value.split(',').map(str::trim).collect();
    let mut after: Vec<&str> = before.split(',').filter(|element| !named.contains(element)).collect();
    if operation == APPEND {
        after.extend(named);
    }
    Ok(after.join(","))
}
