//! Kafka settings that have no effect in Flowstone. Tools set them routinely, so they are accepted but not stored.

use std::sync::Once;

use super::entry::ValueType::{self, Boolean, Int, List, Long, Text};
use super::entry::{Entry, Source, entry};
use crate::kafka::admin::refusal::Refusal;
use crate::names::repeated;

const LONG_MAX: &str = "9223372036854775807";
const REMOTE_STORAGE: &str = "remote.storage.enable";

const CODEC: &str = "No effect: the broker compresses at a fixed level.";
const FILES: &str = "No effect: the broker manages its files and indexes by itself.";
const FLUSH: &str = "No effect: see `flowstone.flush`.";
const FORMAT: &str = "No effect: records always have format 2.";
const PAST: &str = "No effect: only `message.timestamp.after.max.ms` limits timestamps.";
const RAFT: &str = "No effect: only a replica with all committed records can be elected.";
const THROTTLE: &str = "No effect: `limits.pull_bytes_per_second` limits the copying of replicas.";
const TIERS: &str = "No effect: there is no remote storage.";

/// A Kafka setting that Flowstone accepts but ignores.
pub(super) struct IgnoredKey {
    name: &'static str,
    value_type: ValueType,
    /// Value that `DescribeConfigs` reports, which is Kafka's default; `None` hides the setting.
    shown: Option<&'static str>,
    doc: &'static str,
    logged: Once,
}

const fn key(name: &'static str, value_type: ValueType, shown: Option<&'static str>, doc: &'static str) -> IgnoredKey {
    IgnoredKey { name, value_type, shown, doc, logged: Once::new() }
}

static OF_TOPICS: [IgnoredKey; 22] = [
    key("compression.gzip.level", Int, Some("-1"), CODEC),
    key("compression.lz4.level", Int, Some("9"), CODEC),
    key("compression.zstd.level", Int, Some("3"), CODEC),
    key("file.delete.delay.ms", Long, Some("60000"), FILES),
    key("flush.messages", Long, Some(LONG_MAX), FLUSH),
    key("flush.ms", Long, Some(LONG_MAX), FLUSH),
    key("follower.replication.throttled.replicas", List, Some(""), THROTTLE),
    key("index.interval.bytes", Int, Some("4096"), FILES),
    key("leader.replication.throttled.replicas", List, Some(""), THROTTLE),
    key("local.retention.bytes", Long, Some("-2"), TIERS),
    key("local.retention.ms", Long, Some("-2"), TIERS),
    key("message.downconversion.enable", Boolean, None, FORMAT),
    key("message.format.version", Text, None, FORMAT),
    key("message.timestamp.before.max.ms", Long, Some(LONG_MAX), PAST),
    key("message.timestamp.difference.max.ms", Long, None, PAST),
    key("preallocate", Boolean, Some("false"), FILES),
    key("remote.log.copy.disable", Boolean, Some("false"), TIERS),
    key("remote.log.delete.on.disable", Boolean, Some("false"), TIERS),
    key(REMOTE_STORAGE, Boolean, Some("false"), TIERS),
    key("segment.index.bytes", Int, Some("10485760"), FILES),
    key("segment.jitter.ms", Long, Some("0"), FILES),
    key("unclean.leader.election.enable", Boolean, Some("false"), RAFT),
];

static OF_BROKERS: [IgnoredKey; 4] = [
    key("follower.replication.throttled.rate", Long, None, THROTTLE),
    key("leader.replication.throttled.rate", Long, None, THROTTLE),
    key("replica.alter.log.dirs.io.max.bytes.per.second", Long, None, THROTTLE),
    key("unclean.leader.election.enable", Boolean, Some("false"), RAFT),
];

pub(super) fn of_topics(name: &str) -> Option<&'static IgnoredKey> {
    OF_TOPICS.iter().find(|key| key.name == name)
}

pub(super) fn of_brokers(name: &str) -> Option<&'static IgnoredKey> {
    OF_BROKERS.iter().find(|key| key.name == name)
}

pub(super) fn topic_entries() -> impl Iterator<Item = Entry> {
    OF_TOPICS.iter().filter_map(IgnoredKey::describe)
}

pub(super) fn broker_entries() -> impl Iterator<Item = Entry> {
    OF_BROKERS.iter().filter_map(IgnoredKey::describe)
}

impl IgnoredKey {
    /// Validates a value for this ignored setting. Logs a warning the first time that a client sets a non-default
    /// value.
    pub(super) fn accept(&self, value: &str) -> Result<(), Refusal> {
        let (Self { name, value_type, doc, .. }, value) = (self, value.trim());
        if !value_type.accepts(value) {
            let text = format!("config {name} = `{}`: expected a value of type {value_type:?}", repeated(value));
            return Err(Refusal::invalid_config(text));
        }
        // The retention of such a topic is meant for remote storage, and would fill the disks.
        if *name == REMOTE_STORAGE && value.eq_ignore_ascii_case("true") {
            return Err(Refusal::invalid_config(format!("there is no remote storage; leave out `{name}`")));
        }
        if self.shown != Some(value) {
            self.logged.call_once(|| tracing::warn!("a Kafka client sets `{name}`. {doc}"));
        }
        Ok(())
    }

    /// Returns the `DescribeConfigs` entry of this ignored Kafka setting, or `None` if the setting is not shown to
    /// clients. The entry is read-only, so that admin consoles do not offer to change it.
    fn describe(&self) -> Option<Entry> {
        let sources = [(Source::Default, self.name, Some(self.shown?))];
        Some(Entry { read_only: true, ..entry(self.name, self.value_type, self.doc, &sources) })
    }
}
