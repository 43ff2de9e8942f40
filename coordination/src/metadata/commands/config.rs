//! Commands that change the cluster's configuration, and checks that are also used for topics' configurations.

use flowstone_basics::levels::gates;
use flowstone_protocol::internal::ClusterConfigChanged;
use flowstone_protocol::internal::metadata_record::Record as Kind;
use flowstone_protocol::{Error, ErrorCode};

use super::super::records::show_configs;
use super::super::table::{MetadataTable, Topic};
use super::super::upgrade::level_refusal;
use super::protection::check_defaults;
use super::queues::dead_letters::check_dead_letter_defaults;
use super::replica_count::{default_replicas, fewest_replicas, replicas_under};
use super::space_limits::check_inherited;
use super::{AlterClusterConfig, Decided, MetadataReply};
use crate::access;
use crate::config::cluster::{ClusterConfig, NUM_PARTITIONS, SECURITY_ACCESS, TOPIC, canonical_value, check_key};
use crate::config::queue::DROPS_FAILED;
use crate::config::topic::{OVERDUE_BYTES, TopicConfig, TopicOverrides, is_archived};
use crate::config::{given, guards};

pub(super) fn alter(table: &MetadataTable, alter: &AlterClusterConfig) -> Result<Decided, Error> {
    let before = table.config();
    let broker_keys = &table.rules().broker_keys;
    let set = canonical(table, &alter.set, |key, value| canonical_value(key, value, broker_keys))?;
    let mut unset = given::unset_with_outdated(before.settings(), &set, &alter.unset);
    unset.extend(guards::replaced_defaults(before, set.keys().chain(&alter.unset)));
    let after = ClusterConfig::new(changed(before.settings(), &set, &unset, |key| check_key(key, broker_keys))?);
    if set.contains_key(SECURITY_ACCESS) || unset.iter().any(|key| key == SECURITY_ACCESS) {
        access::check_mode_change(table.access(), after.access_mode(), alter.authority)?;
    }
    check_sizes(table, &set, &after)?;
    if after.parcel_times() != before.parcel_times() {
        after.parcel_times().check()?;
    }
    if after.topic_defaults() != before.topic_defaults() || after.replication_factor() != before.replication_factor() {
        table.topics().try_for_each(|topic| check_stays_archived(topic, after.topic_defaults(), &topic.overrides))?;
        check_defaults(table, after.topic_defaults())?;
        check_heirs(table, &after)?;
        check_inherited(table, after.topic_defaults())?;
        check_dead_letter_defaults(table, after.topic_defaults())?;
    }
    let mut records = Vec::new();
    if after != *before && !alter.validate_only {
        records.push(Kind::ClusterConfigChanged(ClusterConfigChanged { set: show_configs(&set), unset }));
    }
    Ok((records, MetadataReply::ClusterConfig(after)))
}

/// Checks the settings in `set` that size new topics. A replication factor above the number of brokers is allowed,
/// since the cluster may still be growing.
fn check_sizes(table: &MetadataTable, set: &TopicOverrides, after: &ClusterConfig) -> Result<(), Error> {
    let (partitions, max) = (after.partitions(), table.rules().partitions_per_topic_max);
    if set.contains_key(NUM_PARTITIONS) && partitions.unsigned_abs() > max {
        let text = format!(
            "{NUM_PARTITIONS} ({partitions}) is above the {max} partitions that a topic may have; lower it, or raise \
             limits.partitions_per_topic"
        );
        return Err(Error::new(ErrorCode::InvalidConfig, text));
    }
    Ok(())
}

/// Checks that the cluster configuration `after` gives no topic an invalid configuration. Checks the existing topics,
/// and also the configuration that a new topic without settings of its own would get.
fn check_heirs(table: &MetadataTable, after: &ClusterConfig) -> Result<(), Error> {
    let (before, defaults) = (table.config().topic_defaults(), after.topic_defaults());
    let none = TopicOverrides::new();
    let next = (None, &none, (default_replicas(table), replicas_under(table, after)));
    let topics = table.topics().filter(|topic| !topic.internal).map(|topic| {
        let replicas = fewest_replicas(topic);
        (Some(&topic.name), &topic.overrides, (replicas, replicas))
    });
    for (name, overrides, (replicas_before, replicas)) in topics.chain([next]) {
        let Err(error) = check_config(table, defaults, overrides, replicas) else { continue };
        // A topic that was invalid before the change does not prevent it.
        if check_config(table, before, overrides, replicas_before).is_err() {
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
    if config.is_archived && table.archive().id().is_none() {
        // The retention of such a topic is meant for the archive, and would fill the disks. Kafka has the same words.
        let text = "Tiered Storage functionality is disabled: `remote.storage.enable` needs an archive; run `flowstone \
                    archive enable` first";
        return Err(Error::new(ErrorCode::InvalidConfig, text));
    }
    config.check(replicas, table.rules().batch_bytes_max)
}

/// Refuses settings that take `topic` out of the archive, if the archive may have the only copy of its records.
pub(super) fn check_stays_archived(
    topic: &Topic,
    defaults: &TopicOverrides,
    overrides: &TopicOverrides,
) -> Result<(), Error> {
    if !topic.had_local_limit || is_archived(defaults, overrides) {
        return Ok(());
    }
    let text = format!(
        "`remote.storage.enable` must stay true for topic `{}`, and `remote.log.copy.disable` false: it was restored \
         or has had a local limit, so the archive may have the only copy of its records; copy them to a new topic, and \
         delete this one",
        topic.name
    );
    Err(Error::new(ErrorCode::InvalidConfig, text).with_topic(topic.name.as_str()))
}

/// Refuses a setting while older brokers, which do not know it, may be in the cluster.
fn check_key_level(table: &MetadataTable, key: &str) -> Result<(), Error> {
    let is_new = key.strip_prefix(TOPIC).unwrap_or(key) == OVERDUE_BYTES || key.ends_with(DROPS_FAILED);
    if !is_new || gates::KEPT_WORK.is_open_at(table.feature_level()) {
        return Ok(());
    }
    let text = level_refusal(table.feature_level(), gates::KEPT_WORK, &format!("`{key}`"));
    Err(Error::new(ErrorCode::InvalidConfig, text))
}

/// Collects the requested key-value settings, normalizing each value with the closure `canonical`. Fails if a key is
/// given twice. Given texts (see [`given`]) stay as they are.
pub(super) fn canonical(
    table: &MetadataTable,
    asked: &[(String, String)],
    canonical: impl Fn(&str, &str) -> Result<String, Error>,
) -> Result<TopicOverrides, Error> {
    let mut set = TopicOverrides::new();
    for (key, value) in asked {
        check_key_level(table, key)?;
        // An empty list is valid only as the value of a given text: Kafka has `cleanup.policy=` for "keep everything".
        let is_empty_list = || value.is_empty() && asked.iter().any(|(text, _)| *text == given::key_of(key));
        let value = if given::is_key(key) || is_empty_list() { value.clone() } else { canonical(key, value)? };
        if set.insert(key.clone(), value).is_some() {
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
        if !given::is_key(key) {
            check_key(key)?;
        }
        if set.contains_key(key) {
            let what = format!("config `{key}` is both set and unset; do one of them");
            return Err(Error::new(ErrorCode::InvalidConfig, what));
        }
        changed.remove(key);
    }
    changed.extend(set.clone());
    Ok(changed)
}
