//! Commands that change the cluster's configuration, and checks that are also used for topics' configurations.

use flowstone_protocol::internal::ClusterConfigChanged;
use flowstone_protocol::internal::metadata_record::Record as Kind;
use flowstone_protocol::{Error, ErrorCode};

use super::super::records::show_configs;
use super::super::table::MetadataTable;
use super::replica_count::{default_replicas, fewest_replicas};
use super::{AlterClusterConfig, Decided, MetadataReply};
use crate::access;
use crate::config::cluster::{ClusterConfig, SECURITY_ACCESS, canonical_value, check_key};
use crate::config::topic::{TopicConfig, TopicOverrides};

pub(super) fn alter(table: &MetadataTable, alter: &AlterClusterConfig) -> Result<Decided, Error> {
    let before = table.config();
    let broker_keys = &table.rules().broker_keys;
    let set = canonical(&alter.set, |key, value| canonical_value(key, value, broker_keys))?;
    let after = ClusterConfig::new(changed(before.settings(), &set, &alter.unset, |key| check_key(key, broker_keys))?);
    if set.contains_key(SECURITY_ACCESS) || alter.unset.iter().any(|key| key == SECURITY_ACCESS) {
        access::check_level(table.feature_level(), "`security.access`")?;
        access::check_mode_change(table.access(), after.access_mode(), alter.authority)?;
    }
    if after.topic_defaults() != before.topic_defaults() {
        check_heirs(table, after.topic_defaults())?;
    }
    let mut records = Vec::new();
    if after != *before && !alter.validate_only {
        let record = ClusterConfigChanged { set: show_configs(&set), unset: alter.unset.clone() };
        records.push(Kind::ClusterConfigChanged(record));
    }
    Ok((records, MetadataReply::ClusterConfig(after)))
}

/// Checks that new topic defaults give no topic an invalid configuration. Checks the existing topics, and also the
/// configuration that a new topic without settings of its own would get.
fn check_heirs(table: &MetadataTable, defaults: &TopicOverrides) -> Result<(), Error> {
    let before = table.config().topic_defaults();
    let none = TopicOverrides::new();
    let next = (None, &none, default_replicas(table));
    let topics = table.topics().filter(|topic| !topic.internal);
    let topics = topics.map(|topic| (Some(&topic.name), &topic.overrides, fewest_replicas(topic)));
    for (name, overrides, replicas) in topics.chain([next]) {
        let Err(error) = check_config(table, defaults, overrides, replicas) else { continue };
        // A topic that was invalid before the change does not prevent it.
        if check_config(table, before, overrides, replicas).is_err() {
            continue;
        }
        return Err(match name {
            Some(name) => {
                let text = format!(
                    "topic `{name}` would inherit an invalid configuration: {}; or override the setting for the topic \
                     first: flowstone topic alter {name} -c KEY=VALUE",
                    error.message
                );
                Error::new(ErrorCode::InvalidConfig, text).with_topic(name.as_str())
            }
            None => {
                let text = format!("new topics would inherit an invalid configuration: {}", error.message);
                Error::new(ErrorCode::InvalidConfig, text)
            }
        });
    }
    Ok(())
}

/// Validates a topic's configuration, which consists of its own settings (`overrides`) on top of `defaults`. `replicas`
/// is the topic's replication factor.
pub(super) fn check_config(
    table: &MetadataTable,
    defaults: &TopicOverrides,
    overrides: &TopicOverrides,
    replicas: u32,
) -> Result<(), Error> {
    let config = TopicConfig::resolve(defaults, overrides)?;
    config.check_level(table.feature_level())?;
    config.check(replicas, table.rules().batch_bytes_max)
}

/// Collects the requested key-value settings, normalizing each value with the closure `canonical`. Fails if a key is
/// given twice.
pub(super) fn canonical(
    asked: &[(String, String)],
    canonical: impl Fn(&str, &str) -> Result<String, Error>,
) -> Result<TopicOverrides, Error> {
    let mut set = TopicOverrides::new();
    for (key, value) in asked {
        if set.insert(key.clone(), canonical(key, value)?).is_some() {
            return Err(Error::new(ErrorCode::InvalidConfig, format!("config `{key}` is given twice; give it once")));
        }
    }
    Ok(set)
}

/// Returns a copy of `settings` with the entries of `set` added and the keys in `unset` removed. The closure
/// `check_key` is called for each key to remove, and rejects unknown keys.
pub(super) fn changed(
    settings: &TopicOverrides,
    set: &TopicOverrides,
    unset: &[String],
    check_key: impl Fn(&str) -> Result<(), Error>,
) -> Result<TopicOverrides, Error> {
    let mut changed = settings.clone();
    for key in unset {
        check_key(key)?;
        if set.contains_key(key) {
            let what = format!("config `{key}` is both set and unset; do one of them");
            return Err(Error::new(ErrorCode::InvalidConfig, what));
        }
        changed.remove(key);
    }
    changed.extend(set.clone());
    Ok(changed)
}
