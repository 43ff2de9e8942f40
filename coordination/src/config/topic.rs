//! Configuration of a topic: Kafka's keys and Flowstone's own, with parsing, defaults and checks.
//!
//! Values are sent and stored as text in canonical form: milliseconds and bytes as plain numbers, -1 for "unlimited".
//! Users may write values with units (`retention.ms=7d`).

pub(super) mod guard_values;

use std::collections::BTreeMap;
use std::str::FromStr;
use std::time::Duration;

use flowstone_protocol::partitioner::{KEY_PARTITIONER, KeyPartitioner};
use flowstone_protocol::{Compression, Error, ErrorCode};
use flowstone_storage::CompactionConfig;

use crate::config::archive::{self, AS_RETENTION, ENABLE, LOCAL_BYTES, LOCAL_MS};
use crate::config::parcels::{self, REPLICATION};
use crate::config::protection::{self, PROTECTED};
use crate::config::units;
use crate::config::validation::{self, Validation};

/// Name of the setting that gives a topic an index of its keys.
pub const KEY_INDEX: &str = "flowstone.key.index";
/// Name of the setting that bounds the default holds of queues, tables and dead letters.
pub const OVERDUE_BYTES: &str = "flowstone.hold.overdue.bytes";

/// Smallest valid `segment.bytes`. Smaller segments would lead to too many files.
const SEGMENT_BYTES_MIN: u64 = 1 << 16;
/// Smallest valid `segment.ms`. Closing segments more often would lead to too many files.
pub const SEGMENT_MS_MIN: u64 = 100;
/// Largest valid `segment.bytes`: positions within a segment have 32 bits.
const SEGMENT_BYTES_MAX: u64 = 2 << 30;

/// Maximum length of a topic setting's key or value, in bytes. The length is checked before anything else, so that
/// error messages never quote an overlong key or value.
const QUOTED_BYTES_MAX: usize = 200;

/// When a partition acknowledges a batch: after a majority has flushed it, or once a majority has it in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FlushPolicy {
    /// Acknowledges after a majority has flushed the batch to disk.
    Quorum,
    /// Acknowledges once a majority has the batch in memory.
    Relaxed,
}

/// What the broker does with the compression of produced batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CompressionPolicy {
    /// Keeps batches as the producer sent them.
    Producer,
    /// Recompresses a batch with the given codec, unless the batch already uses that codec.
    Codec(Compression),
}

/// Source of a record's timestamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimestampPolicy {
    /// Timestamp from the producer.
    CreateTime,
    /// Time at which the leader appends the batch.
    LogAppendTime,
}

/// Effective settings of a topic, merged from defaults and overrides.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicConfig {
    /// Whether records are deleted by age and size. If not, `retention` and `retention_bytes` have no effect.
    pub deletes: bool,
    /// Settings of compaction, which keeps only the last record of each key; `None` if the topic is not compacted.
    pub compaction: Option<CompactionConfig>,
    /// Time for which the tombstone of an erased key stays, whether or not the topic is compacted.
    pub tombstones_kept: Duration,
    /// Age after which records may be deleted; `None` keeps them for ever.
    pub retention: Option<Duration>,
    /// Size of one partition's log above which its oldest segments are deleted; `None` for no limit.
    pub retention_bytes: Option<u64>,
    /// Whether the records go to the archive.
    pub is_archived: bool,
    /// Age after which archived records may leave the disks; `None` if they stay, or if the topic is not archived.
    pub local_retention: Option<Duration>,
    /// Size of one partition's files above which archived records leave the disks; `None` like `local_retention`.
    pub local_retention_bytes: Option<u64>,
    /// Size at which a segment file is closed.
    pub segment_bytes: u64,
    /// Age at which a segment file is closed; `None` for no limit.
    pub segment_age: Option<Duration>,
    /// Maximum size of a batch, including its header, in bytes.
    pub max_message_bytes: usize,
    /// How far a record's timestamp may be ahead of the broker's clock.
    pub timestamp_ahead_max: Duration,
    /// How far a record's timestamp may be behind the broker's clock; `None` for no limit.
    pub timestamp_behind_max: Option<Duration>,
    /// Whether the broker keeps produced batches as they were sent, or recompresses them with a given codec.
    pub compression: CompressionPolicy,
    /// Source of the records' timestamps.
    pub timestamps: TimestampPolicy,
    /// Number of replicas that must have a batch before the leader acknowledges it to a producer with `acks=quorum`.
    /// The number cannot exceed a majority of the replicas.
    pub min_insync_replicas: u32,
    /// Whether a replica must flush a batch to disk before it counts as having the batch.
    pub flush: FlushPolicy,
    /// Whether the topic has `flowstone.replication=bucket`: its batches may reach other racks in parcels.
    pub uses_parcels: bool,
    /// Whether each replica keeps an index of the records' keys.
    pub key_index: bool,
    /// The function that gives each key its partition.
    pub partitioner: KeyPartitioner,
    /// What the brokers demand of the records' schemas; `None` if every record passes.
    pub validation: Option<Validation>,
}

/// Definition of one topic setting, such as `retention.ms`: its name, default value, description and validation.
#[derive(Debug)]
pub struct TopicKey {
    /// Name of the key, as users write it.
    pub name: &'static str,
    /// Default value of the topic setting, in normalized form: durations and sizes are plain milliseconds and bytes.
    pub default: &'static str,
    /// Description for the configuration reference.
    pub doc: &'static str,
    /// Function that normalizes a value of this setting, such as `7d` to milliseconds, or returns why the value is
    /// invalid.
    canonical: fn(&str) -> Result<String, String>,
}

impl TopicKey {
    /// Returns `value` in canonical form, or the reason why it is invalid.
    pub fn parse(&self, value: &str) -> Result<String, String> {
        (self.canonical)(value)
    }
}

/// All settings of topics, sorted by name.
pub const TOPIC_KEYS: &[TopicKey] = &[
    TopicKey {
        name: "cleanup.policy",
        default: "delete",
        doc: "How old records are removed: `delete` drops whole segments by age and size; `compact` keeps the last \
              record of each key, and refuses records without a key; `compact,delete` does both.",
        canonical: cleanup_policy,
    },
    TopicKey {
        name: "compression.type",
        default: "producer",
        doc: "`producer` keeps batches as sent; `uncompressed`, `gzip`, `snappy`, `lz4`, `zstd` recompress batches \
              that have another codec.",
        canonical: compression_type,
    },
    TopicKey {
        name: validation::CONFLUENT_KEY,
        default: "false",
        doc: "Confluent's name: `true` means `flowstone.schema.key=id`, unless that is `full`. It is listed only \
              where it is set.",
        canonical: boolean,
    },
    TopicKey {
        name: validation::CONFLUENT_KEY_SUBJECTS,
        default: validation::STRATEGIES[0],
        doc: "Confluent's name: its `TopicNameStrategy`, `RecordNameStrategy` or `TopicRecordNameStrategy` replaces \
              `flowstone.schema.subjects` for keys. It is listed only where it is set.",
        canonical: subject_strategy,
    },
    TopicKey {
        name: validation::CONFLUENT_VALUE,
        default: "false",
        doc: "Confluent's name: `true` means `flowstone.schema.value=id`, unless that is `full`. It is listed only \
              where it is set.",
        canonical: boolean,
    },
    TopicKey {
        name: validation::CONFLUENT_VALUE_SUBJECTS,
        default: validation::STRATEGIES[0],
        doc: "Confluent's name: its `TopicNameStrategy`, `RecordNameStrategy` or `TopicRecordNameStrategy` replaces \
              `flowstone.schema.subjects` for values. It is listed only where it is set.",
        canonical: subject_strategy,
    },
    TopicKey {
        name: "delete.retention.ms",
        default: "86400000",
        doc: "How long a compacted topic keeps a tombstone (a record without a value, which deletes its key) after \
              its first compaction. Any topic keeps the tombstone of an erased key for this long.",
        canonical: milliseconds,
    },
    TopicKey {
        name: "flowstone.flush",
        default: "quorum",
        doc: "`quorum`: a batch is acknowledged once a majority has flushed it; `relaxed`: once a majority has it in \
              memory.",
        canonical: flush,
    },
    TopicKey {
        name: OVERDUE_BYTES,
        default: "10737418240",
        doc: "Bytes of each partition that retention and compaction keep beyond their time, for unfinished jobs, for \
              tables and for dead letters. With 0 they wait only for queues with their own `flowstone.hold.bytes`. It \
              is listed only where it is set.",
        canonical: |value| bytes(value).map(|bytes| bytes.to_string()),
    },
    TopicKey {
        name: KEY_INDEX,
        default: "false",
        doc: "Whether records can be read by key, and appended on a condition. The topic then needs \
              `cleanup.policy=compact` or its own `retention.ms`, and takes no more partitions. It cannot be a default \
              of all topics.",
        canonical: boolean,
    },
    TopicKey {
        name: KEY_PARTITIONER,
        default: "murmur2",
        doc: "How Flowstone places and finds keys: `murmur2` as Kafka's Java client, `crc32` as librdkafka, `fnv1a` as \
              sarama and kafka-go's `Hash`. Changing it moves no record. It cannot be a default of all topics.",
        canonical: partitioner,
    },
    TopicKey {
        name: PROTECTED,
        default: "false",
        doc: "With `true`, nobody can delete or trim the topic, shorten its retention, lower its replicas or change \
              how it is cleaned. It cannot be a default of all topics, and is listed only where it is set.",
        canonical: boolean,
    },
    TopicKey {
        name: REPLICATION,
        default: parcels::DIRECT,
        doc: "How batches reach the replicas in other racks: `direct`, or through the `bucket` of the brokers' section \
              `[parcels]`, which saves the charge for traffic between zones and delays each write. It cannot be a \
              default of all topics, and is listed only where it is set.",
        canonical: replication,
    },
    TopicKey {
        name: validation::FORMATS,
        default: "ignore",
        doc: "With `check`, the validation `full` also checks the keyword `format` of a JSON Schema, such as \
              `date-time` or `email`. It is listed only where it is set.",
        canonical: schema_formats,
    },
    TopicKey {
        name: validation::KEY,
        default: "none",
        doc: "As `flowstone.schema.value`, for keys.",
        canonical: schema_check,
    },
    TopicKey {
        name: validation::SUBJECTS,
        default: "topic",
        doc: "The subject that must have a record's schema: `topic` is TOPIC-key or TOPIC-value, `record` the full \
              name of the record's type, `topic-record` is TOPIC- and that name.",
        canonical: subjects,
    },
    TopicKey {
        name: validation::VALUE,
        default: "none",
        doc: "Which values the brokers accept: `none` checks nothing; `id` needs the id of a schema of the subject; \
              `full` also needs bytes that decode with it. Null always passes. No setting of schemas can be a default \
              of all topics.",
        canonical: schema_check,
    },
    TopicKey {
        name: guard_values::FLUSH_MESSAGES,
        default: guard_values::NO_LIMIT,
        doc: "Kafka's limit on unflushed records. Any limit means `flowstone.flush=quorum`, also where that is \
              `relaxed`. It is listed only where it is set.",
        canonical: guard_values::record_count,
    },
    TopicKey {
        name: guard_values::FLUSH_MS,
        default: guard_values::NO_LIMIT,
        doc: "As `flush.messages`, for the age of unflushed records. It is listed only where it is set.",
        canonical: milliseconds,
    },
    TopicKey {
        name: LOCAL_BYTES,
        default: AS_RETENTION,
        doc: "Bytes per partition that stay on the brokers' disks; older records are read from the archive. -2 means \
              as `retention.bytes`. No effect without `remote.storage.enable`.",
        canonical: local_bytes,
    },
    TopicKey {
        name: LOCAL_MS,
        default: AS_RETENTION,
        doc: "How long records stay on the brokers' disks; older ones are read from the archive. -2 means as \
              `retention.ms`. No effect without `remote.storage.enable`.",
        canonical: local_milliseconds,
    },
    TopicKey {
        name: "max.compaction.lag.ms",
        default: "9223372036854775807",
        doc: "A compacted topic's segments are closed at this age, and compacted once they have records this old, \
              even below `min.cleanable.dirty.ratio`. No effect under `cleanup.policy=delete`.",
        canonical: positive_milliseconds,
    },
    TopicKey {
        name: "max.message.bytes",
        default: "1048588",
        doc: "Largest record batch accepted, in bytes, compressed as it is sent.",
        canonical: positive_bytes,
    },
    TopicKey {
        name: "message.timestamp.after.max.ms",
        default: "3600000",
        doc: "How far a record's timestamp may be ahead of the broker's clock.",
        canonical: milliseconds,
    },
    TopicKey {
        name: guard_values::BEFORE_MAX,
        default: guard_values::NO_LIMIT,
        doc: "How far a produced record's timestamp may be behind the broker's clock. Copiers, restores and queues' \
              dead letters are exempt. It is listed only where it is set.",
        canonical: milliseconds,
    },
    TopicKey {
        name: guard_values::DIFFERENCE_MAX,
        default: guard_values::NO_LIMIT,
        doc: "Kafka 3's limit on timestamps, for each direction in which no other limit is set. It is listed only \
              where it is set.",
        canonical: milliseconds,
    },
    TopicKey {
        name: "message.timestamp.type",
        default: "CreateTime",
        doc: "`CreateTime`: the producer's time; `LogAppendTime`: the leader's.",
        canonical: timestamp_type,
    },
    TopicKey {
        name: "min.cleanable.dirty.ratio",
        default: "0.5",
        doc: "Share of a compacted partition's bytes, from 0 to 1, that must be uncompacted before compaction starts. \
              No effect under `cleanup.policy=delete`.",
        canonical: ratio,
    },
    TopicKey {
        name: "min.compaction.lag.ms",
        default: "0",
        doc: "Minimum age of a record before compaction may remove it. No effect under `cleanup.policy=delete`.",
        canonical: milliseconds,
    },
    TopicKey {
        name: "min.insync.replicas",
        default: "1",
        doc: "Accepted up to the majority of the replicas. `acks=quorum` always waits for that majority.",
        canonical: positive_count,
    },
    TopicKey {
        name: guard_values::COPY_DISABLE,
        default: "false",
        doc: "`true` keeps the records out of the archive, as `remote.storage.enable=false` does. It is listed only \
              where it is set.",
        canonical: boolean,
    },
    TopicKey {
        name: ENABLE,
        default: "false",
        doc: "Whether the records go to the archive, and so into backups. `flowstone archive enable` makes `true` the \
              cluster's default.",
        canonical: boolean,
    },
    TopicKey {
        name: "retention.bytes",
        default: "-1",
        doc: "Bytes kept per partition; -1 means no limit.",
        canonical: bytes_or_unlimited,
    },
    TopicKey {
        name: "retention.ms",
        default: "604800000",
        doc: "How long records are kept; -1 means no limit.",
        canonical: milliseconds_or_unlimited,
    },
    TopicKey {
        name: "segment.bytes",
        default: "1073741824",
        doc: "Size at which a segment file is closed; a larger batch gets its own segment.",
        canonical: segment_bytes,
    },
    TopicKey {
        name: "segment.ms",
        default: "604800000",
        doc: "Age at which a segment file is closed.",
        canonical: segment_ms,
    },
];

/// Explicitly configured settings of one topic, or the cluster's defaults for all topics. Maps each key to its
/// normalized value, such as milliseconds instead of `7d`.
pub type TopicOverrides = BTreeMap<String, String>;

/// Returns the settings that can be a default of all topics.
pub fn inheritable_keys() -> impl Iterator<Item = &'static TopicKey> {
    let own = [KEY_INDEX, KEY_PARTITIONER, PROTECTED, REPLICATION];
    TOPIC_KEYS.iter().filter(move |key| !own.contains(&key.name) && !validation::is_key(key.name))
}

/// Returns the settings that the description of a topic with these settings of its own lists.
pub fn listed_keys(overrides: &TopicOverrides) -> impl Iterator<Item = &'static TopicKey> {
    TOPIC_KEYS.iter().filter(|key| !is_listed_if_set(key.name) || overrides.contains_key(key.name))
}

/// Returns whether a topic lists the setting `name` only if it sets it. Tools copy every listed value, also to
/// clusters that lack the setting.
pub fn is_listed_if_set(name: &str) -> bool {
    [OVERDUE_BYTES, PROTECTED, REPLICATION].contains(&name) || validation::LISTED_IF_SET.contains(&name)
}

/// Returns the topic setting with this name; `None` if there is none.
pub fn topic_key(name: &str) -> Option<&'static TopicKey> {
    TOPIC_KEYS.iter().find(|key| key.name == name)
}

/// Checks the length of a setting's key and value.
///
/// # Errors
/// `INVALID_CONFIG` if the key or the value is longer than any valid one.
pub fn check_length(key: &str, value: &str) -> Result<(), Error> {
    if key.len() <= QUOTED_BYTES_MAX && value.len() <= QUOTED_BYTES_MAX {
        return Ok(());
    }
    let why = format!("a config key or value is longer than {QUOTED_BYTES_MAX} bytes, which is the limit");
    Err(Error::new(ErrorCode::InvalidConfig, why))
}

/// Returns the topic setting with this name.
///
/// # Errors
/// `INVALID_CONFIG` for an unknown name. The message names the most similar known setting.
pub fn known_key(name: &str) -> Result<&'static TopicKey, Error> {
    check_length(name, "")?;
    topic_key(name).ok_or_else(|| {
        let hint = match units::did_you_mean(name, TOPIC_KEYS.iter().map(|key| key.name)) {
            Some(near) => format!("did you mean `{near}`?"),
            None => format!("known are: {}", TOPIC_KEYS.iter().map(|key| key.name).collect::<Vec<_>>().join(", ")),
        };
        Error::new(ErrorCode::InvalidConfig, format!("unknown topic config `{name}`; {hint}"))
    })
}

/// Checks a topic setting, and returns its value in canonical form.
///
/// # Errors
/// `INVALID_CONFIG` for an invalid value or an unknown key. For an unknown key, the message names the most similar
/// known one.
pub fn canonical_value(key: &str, value: &str) -> Result<String, Error> {
    let value = value.trim();
    check_length(key, value)?;
    known_key(key)?
        .parse(value)
        .map_err(|why| Error::new(ErrorCode::InvalidConfig, format!("topic config {key} = `{value}`: {why}")))
}

/// Returns the value of a setting: the topic's own, or else the cluster's default, or else the built-in one.
pub fn effective<'a>(defaults: &'a TopicOverrides, overrides: &'a TopicOverrides, name: &str) -> &'a str {
    let set = overrides.get(name).or_else(|| defaults.get(name));
    set.map(String::as_str).or_else(|| topic_key(name).map(|key| key.default)).unwrap_or_default()
}

/// Returns whether the records of a topic with these settings go to the archive.
pub fn is_archived(defaults: &TopicOverrides, overrides: &TopicOverrides) -> bool {
    effective(defaults, overrides, ENABLE) == "true"
        && effective(defaults, overrides, guard_values::COPY_DISABLE) != "true"
}

/// Returns when the batches of a topic with these settings are acknowledged.
pub fn flush_policy(defaults: &TopicOverrides, overrides: &TopicOverrides) -> FlushPolicy {
    if guard_values::is_relaxed(defaults, overrides) && !guard_values::limits_unflushed(defaults, overrides) {
        FlushPolicy::Relaxed
    } else {
        FlushPolicy::Quorum
    }
}

/// Returns whether a topic with these settings of its own has an index of its keys.
pub fn has_key_index(overrides: &TopicOverrides) -> bool {
    overrides.get(KEY_INDEX).is_some_and(|value| value == "true")
}

/// Returns the partitioner of a topic with these settings of its own.
pub fn key_partitioner(overrides: &TopicOverrides) -> KeyPartitioner {
    overrides.get(KEY_PARTITIONER).and_then(|name| KeyPartitioner::named(name)).unwrap_or_default()
}

/// Returns the name of the partitioner for a client's metadata, where the default is empty.
pub fn partitioner_for_clients(overrides: &TopicOverrides) -> String {
    Some(key_partitioner(overrides))
        .filter(|it| *it != KeyPartitioner::Murmur2)
        .map_or_else(String::new, |it| it.to_string())
}

/// Returns the error for `flowstone.key.partitioner` among the defaults of all topics.
pub(crate) fn partitioner_as_default() -> Error {
    let text = format!(
        "`{KEY_PARTITIONER}` cannot be a default of all topics, because that would move the keys of existing ones; set \
         it for each topic that needs it"
    );
    Error::new(ErrorCode::InvalidConfig, text)
}

/// Returns the error for `flowstone.key.index` among the defaults of all topics.
pub(crate) fn key_index_as_default() -> Error {
    let text = format!(
        "`{KEY_INDEX}` cannot be a default of all topics, because it restricts their keys and partitions; set it for \
         each topic that needs it"
    );
    Error::new(ErrorCode::InvalidConfig, text)
}

/// Returns whether these settings let the brokers delete records that only the archive then has.
pub(crate) fn has_local_limit(defaults: &TopicOverrides, overrides: &TopicOverrides) -> bool {
    let is_set = |key| effective(defaults, overrides, key).parse::<u64>().is_ok();
    is_archived(defaults, overrides) && (is_set(LOCAL_MS) || is_set(LOCAL_BYTES))
}

impl TopicConfig {
    /// Merges a topic's overrides, the cluster's defaults and the built-in defaults, in this order of precedence.
    ///
    /// # Errors
    /// `INVALID_CONFIG` if a value is malformed or two values contradict each other.
    pub fn resolve(defaults: &TopicOverrides, overrides: &TopicOverrides) -> Result<TopicConfig, Error> {
        let value = |name: &str| effective(defaults, overrides, name);
        let cleanup = value("cleanup.policy");
        let (deletes, is_archived) = (cleanup.contains("delete"), is_archived(defaults, overrides));
        let local = |key: &str, total_key: &str| {
            let total = unlimited_number(total_key, value(total_key))?.filter(|_| deletes);
            let total = total.map(|total| (total_key, total));
            if is_archived { archive::local_limit(key, value(key), total) } else { Ok(None) }
        };
        let compacts = cleanup.contains("compact");
        let lag_max: u64 = number("max.compaction.lag.ms", value("max.compaction.lag.ms"))?;
        let lag_max = (lag_max < i64::MAX as u64).then(|| Duration::from_millis(lag_max));
        let compaction = CompactionConfig {
            tombstones_kept: Duration::from_millis(number("delete.retention.ms", value("delete.retention.ms"))?),
            lag_min: Duration::from_millis(number("min.compaction.lag.ms", value("min.compaction.lag.ms"))?),
            lag_max,
            dirty_per_mille_min: per_mille("min.cleanable.dirty.ratio", value("min.cleanable.dirty.ratio"))?,
        };
        let segment_age = Duration::from_millis(number("segment.ms", value("segment.ms"))?);
        // Only closed segments can be compacted.
        let segment_age_max = if compacts { lag_max } else { None };
        let after_max = number("message.timestamp.after.max.ms", value("message.timestamp.after.max.ms"))?;
        let config = TopicConfig {
            deletes,
            is_archived,
            local_retention: local(LOCAL_MS, "retention.ms")?.map(Duration::from_millis),
            local_retention_bytes: local(LOCAL_BYTES, "retention.bytes")?,
            compaction: compacts.then_some(compaction),
            tombstones_kept: compaction.tombstones_kept,
            retention: unlimited_duration("retention.ms", value("retention.ms"))?,
            retention_bytes: unlimited_number("retention.bytes", value("retention.bytes"))?,
            segment_bytes: number("segment.bytes", value("segment.bytes"))?,
            segment_age: Some(segment_age_max.map_or(segment_age, |age| age.min(segment_age))),
            max_message_bytes: number("max.message.bytes", value("max.message.bytes"))?,
            timestamp_ahead_max: guard_values::ahead_max(defaults, overrides, Duration::from_millis(after_max)),
            timestamp_behind_max: guard_values::behind_max(defaults, overrides),
            compression: match value("compression.type") {
                "producer" => CompressionPolicy::Producer,
                "uncompressed" => CompressionPolicy::Codec(Compression::None),
                codec => CompressionPolicy::Codec(
                    Compression::from_str(codec).map_err(|_| malformed("compression.type", codec))?,
                ),
            },
            timestamps: match value("message.timestamp.type") {
                "LogAppendTime" => TimestampPolicy::LogAppendTime,
                _ => TimestampPolicy::CreateTime,
            },
            min_insync_replicas: number("min.insync.replicas", value("min.insync.replicas"))?,
            flush: flush_policy(defaults, overrides),
            uses_parcels: parcels::uses_parcels(overrides),
            key_index: has_key_index(overrides),
            partitioner: key_partitioner(overrides),
            validation: Validation::of(overrides),
        };
        if let Some(key) = defaults.keys().find(|key| validation::is_key(key)) {
            return Err(validation::as_default(key));
        }
        if defaults.contains_key(PROTECTED) {
            return Err(protection::as_default());
        }
        if defaults.contains_key(REPLICATION) {
            return Err(parcels::as_default());
        }
        config.check_key_index(defaults, overrides)?;
        if let Some(lag_max) = lag_max.filter(|lag_max| compacts && *lag_max < compaction.lag_min) {
            return Err(Error::new(
                ErrorCode::InvalidConfig,
                format!(
                    "max.compaction.lag.ms ({}) is below min.compaction.lag.ms ({}); raise the maximum or lower the \
                     minimum",
                    lag_max.as_millis(),
                    compaction.lag_min.as_millis()
                ),
            ));
        }
        Ok(config)
    }

    fn check_key_index(&self, defaults: &TopicOverrides, overrides: &TopicOverrides) -> Result<(), Error> {
        let why = if has_key_index(defaults) {
            return Err(key_index_as_default());
        } else if defaults.contains_key(KEY_PARTITIONER) {
            return Err(partitioner_as_default());
        } else if self.key_index && self.deletes && !overrides.contains_key("retention.ms") {
            "needs its own `retention.ms`, because the default would delete old records of its keys; set it (-1 keeps \
             all), or set `cleanup.policy=compact`"
        } else if self.key_index && self.flush == FlushPolicy::Relaxed {
            "cannot have `flowstone.flush=relaxed`, because a lost record's offset would be used again, and offsets are \
             the versions of keys; set `flowstone.flush=quorum`"
        } else {
            return Ok(());
        };
        Err(Error::new(ErrorCode::InvalidConfig, format!("a topic with `{KEY_INDEX}` {why}")))
    }

    /// Checks `min.insync.replicas` against the replication factor, and `max.message.bytes` against the broker's batch
    /// size limit.
    ///
    /// # Errors
    /// `INVALID_CONFIG` if a setting exceeds its limit. The message contains both values.
    pub fn check(&self, replication_factor: u32, batch_bytes_max: usize) -> Result<(), Error> {
        let majority = replication_factor / 2 + 1;
        if self.min_insync_replicas > majority {
            return Err(Error::new(
                ErrorCode::InvalidConfig,
                format!(
                    "min.insync.replicas ({}) is above the majority ({majority}) of {replication_factor} replica(s): \
                     a write waits only for a majority; lower it to {majority}",
                    self.min_insync_replicas
                ),
            ));
        }
        if self.max_message_bytes > batch_bytes_max {
            return Err(Error::new(
                ErrorCode::InvalidConfig,
                format!(
                    "max.message.bytes ({}) is above the largest batch that this broker's limits.request_bytes allows \
                     ({batch_bytes_max}); lower it, or raise limits.request_bytes",
                    self.max_message_bytes
                ),
            ));
        }
        Ok(())
    }
}

fn malformed(key: &str, value: &str) -> Error {
    Error::new(ErrorCode::InvalidConfig, format!("topic config {key} = `{value}` is malformed"))
}

fn number<T: FromStr>(key: &str, value: &str) -> Result<T, Error> {
    value.parse().map_err(|_| malformed(key, value))
}

fn unlimited_number(key: &str, value: &str) -> Result<Option<u64>, Error> {
    if value == "-1" { Ok(None) } else { number(key, value).map(Some) }
}

fn unlimited_duration(key: &str, value: &str) -> Result<Option<Duration>, Error> {
    Ok(unlimited_number(key, value)?.map(Duration::from_millis))
}

pub(super) fn milliseconds(value: &str) -> Result<String, String> {
    let ms = match value.parse::<u64>() {
        Ok(ms) => ms,
        Err(_) => u64::try_from(units::parse_duration(value)?.as_millis()).map_err(|_| "too long".to_owned())?,
    };
    if ms > i64::MAX as u64 {
        return Err("too long".to_owned());
    }
    Ok(ms.to_string())
}

fn segment_ms(value: &str) -> Result<String, String> {
    let ms = milliseconds(value)?;
    if ms.parse().is_ok_and(|ms: u64| ms < SEGMENT_MS_MIN) {
        return Err(format!("at least {SEGMENT_MS_MIN} ms, or there would be a file for every batch"));
    }
    Ok(ms)
}

fn milliseconds_or_unlimited(value: &str) -> Result<String, String> {
    if value == "-1" { Ok(value.to_owned()) } else { milliseconds(value) }
}

fn local_milliseconds(value: &str) -> Result<String, String> {
    if value == AS_RETENTION { Ok(value.to_owned()) } else { milliseconds_or_unlimited(value) }
}

fn local_bytes(value: &str) -> Result<String, String> {
    if value == AS_RETENTION { Ok(value.to_owned()) } else { bytes_or_unlimited(value) }
}

pub(super) fn boolean(value: &str) -> Result<String, String> {
    one_of(value, &["true", "false"])
}

fn bytes(value: &str) -> Result<u64, String> {
    let bytes = units::parse_bytes(value)?;
    if bytes > i64::MAX as u64 { Err("too large".to_owned()) } else { Ok(bytes) }
}

fn bytes_or_unlimited(value: &str) -> Result<String, String> {
    if value == "-1" { Ok(value.to_owned()) } else { bytes(value).map(|bytes| bytes.to_string()) }
}

fn positive_bytes(value: &str) -> Result<String, String> {
    match bytes(value)? {
        0 => Err("must be above 0".to_owned()),
        bytes if bytes > i32::MAX as u64 => Err(format!("at most {} (a batch's length has 32 bits)", i32::MAX)),
        bytes => Ok(bytes.to_string()),
    }
}

fn segment_bytes(value: &str) -> Result<String, String> {
    let bytes = bytes(value)?;
    if !(SEGMENT_BYTES_MIN..=SEGMENT_BYTES_MAX).contains(&bytes) {
        return Err(format!("must lie between {SEGMENT_BYTES_MIN} and {SEGMENT_BYTES_MAX} bytes"));
    }
    Ok(bytes.to_string())
}

fn positive_count(value: &str) -> Result<String, String> {
    match value.parse::<u32>() {
        Ok(count) if (1..=1_000).contains(&count) => Ok(count.to_string()),
        _ => Err("must be a number from 1 to 1000".to_owned()),
    }
}

pub(super) fn one_of(value: &str, known: &[&str]) -> Result<String, String> {
    known
        .iter()
        .find(|name| name.eq_ignore_ascii_case(value))
        .map(|name| (*name).to_owned())
        .ok_or_else(|| format!("must be one of {}", known.join(", ")))
}

fn cleanup_policy(value: &str) -> Result<String, String> {
    let mut policies = value
        .split(',')
        .map(|policy| one_of(policy.trim(), &["compact", "delete"]))
        .collect::<Result<Vec<_>, _>>()
        .map_err(|_| "must be one of compact, delete, or `compact,delete`".to_owned())?;
    policies.sort_unstable();
    policies.dedup();
    Ok(policies.join(","))
}

fn positive_milliseconds(value: &str) -> Result<String, String> {
    let ms = milliseconds(value)?;
    if ms == "0" { Err("must be above 0".to_owned()) } else { Ok(ms) }
}

/// Parses a number from 0 to 1, and returns it as text, rounded to three decimal places.
fn ratio(value: &str) -> Result<String, String> {
    match value.parse::<f64>() {
        Ok(share) if (0.0..=1.0).contains(&share) => Ok(((share * 1_000.0).round() / 1_000.0).to_string()),
        _ => Err("must be a number from 0 to 1".to_owned()),
    }
}

fn per_mille(key: &str, value: &str) -> Result<u32, Error> {
    Ok((number::<f64>(key, value)? * 1_000.0).round() as u32)
}

fn compression_type(value: &str) -> Result<String, String> {
    let value = if value.eq_ignore_ascii_case("none") { "uncompressed" } else { value };
    one_of(value, &["producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"])
}

fn flush(value: &str) -> Result<String, String> {
    one_of(value, &["quorum", "relaxed"])
}

fn replication(value: &str) -> Result<String, String> {
    one_of(value, &[parcels::DIRECT, parcels::BUCKET])
}

fn partitioner(value: &str) -> Result<String, String> {
    one_of(value, &KeyPartitioner::ALL.map(KeyPartitioner::as_str))
}

fn schema_check(value: &str) -> Result<String, String> {
    one_of(value, &["none", "id", "full"])
}

fn schema_formats(value: &str) -> Result<String, String> {
    one_of(value, &["ignore", "check"])
}

fn subjects(value: &str) -> Result<String, String> {
    one_of(value, &validation::SUBJECTS_NAMES)
}

fn subject_strategy(value: &str) -> Result<String, String> {
    one_of(value, &validation::STRATEGIES)
}

fn timestamp_type(value: &str) -> Result<String, String> {
    one_of(value, &["CreateTime", "LogAppendTime"])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolve(overrides: &[(&str, &str)]) -> Result<TopicConfig, Error> {
        let overrides = overrides
            .iter()
            .map(|(key, value)| Ok(((*key).to_owned(), canonical_value(key, value)?)))
            .collect::<Result<_, Error>>()?;
        TopicConfig::resolve(&TopicOverrides::new(), &overrides)
    }

    #[test]
    fn keys_are_sorted_and_their_defaults_canonical() {
        assert!(TOPIC_KEYS.is_sorted_by_key(|key| key.name));
        for key in TOPIC_KEYS {
            assert_eq!(canonical_value(key.name, key.default).as_deref(), Ok(key.default), "{}", key.name);
        }
        assert!(TopicConfig::resolve(&TopicOverrides::new(), &TopicOverrides::new()).is_ok());
    }

    #[test]
    fn values_with_units_become_plain_numbers() {
        assert_eq!(canonical_value("retention.ms", "7d").as_deref(), Ok("604800000"));
        assert_eq!(canonical_value("retention.ms", "1.5h").as_deref(), Ok("5400000"));
        assert_eq!(canonical_value("retention.bytes", "1.5GB").as_deref(), Ok("1500000000"));
        assert_eq!(canonical_value("segment.bytes", "64 MiB").as_deref(), Ok("67108864"));
        assert_eq!(canonical_value("compression.type", "none").as_deref(), Ok("uncompressed"));
    }

    #[test]
    fn cleanup_policy_selects_compaction_deletion_or_both() {
        assert_eq!(canonical_value("cleanup.policy", "delete, compact").as_deref(), Ok("compact,delete"));
        assert_eq!(canonical_value("min.cleanable.dirty.ratio", "0.25").as_deref(), Ok("0.25"));
        let config = resolve(&[]).expect("the defaults");
        assert!(config.deletes && config.compaction.is_none());
        let config = resolve(&[("cleanup.policy", "compact"), ("max.compaction.lag.ms", "1h")]).expect("compacted");
        assert!(!config.deletes);
        let compaction = config.compaction.expect("compacted");
        assert_eq!(compaction.tombstones_kept, Duration::from_secs(24 * 60 * 60));
        assert_eq!((compaction.dirty_per_mille_min, compaction.lag_min), (500, Duration::ZERO));
        assert_eq!(compaction.lag_max, Some(Duration::from_secs(3_600)));
        assert_eq!(config.segment_age, Some(Duration::from_secs(3_600)));
        let config = resolve(&[("cleanup.policy", "compact,delete")]).expect("both");
        assert!(config.deletes && config.compaction.is_some_and(|compaction| compaction.lag_max.is_none()));
        let lags = [("cleanup.policy", "compact"), ("max.compaction.lag.ms", "5"), ("min.compaction.lag.ms", "6")];
        assert!(resolve(&lags).expect_err("contradictory").message.contains("raise the maximum or lower the minimum"));
    }

    #[test]
    fn invalid_values_are_refused() {
        let check = |key: &str, value: &str, part: &str| {
            let error = canonical_value(key, value).expect_err(key);
            assert!(error.message.contains(part), "{key}={value}: {}", error.message);
        };
        check("retention.msec", "1", "did you mean `retention.ms`?");
        check("colour", "red", "known are");
        check("retention.ms", "soon", "not a duration");
        check("retention.ms", "-2", "not a duration");
        check("retention.ms", "1.5", "not a duration");
        check("retention.ms", "0.5ms", "a fraction of a millisecond");
        check("retention.bytes", "1.5", "not a whole number");
        check("max.message.bytes", "0", "above 0");
        check("max.message.bytes", "3 GiB", "at most");
        check("segment.bytes", "1", "between");
        check("segment.ms", "1", "at least 100 ms");
        check("segment.ms", "-1", "not a duration");
        check("retention.ms", &"9".repeat(10_000), "longer than");
        check("cleanup.policy", "shred", "compact, delete");
        check("cleanup.policy", "", "compact, delete");
        check("min.cleanable.dirty.ratio", "1.5", "from 0 to 1");
        check("min.cleanable.dirty.ratio", "NaN", "from 0 to 1");
        check("max.compaction.lag.ms", "0", "above 0");
        check("compression.type", "rar", "one of");
        check("min.insync.replicas", "0", "1 to 1000");
        check("flowstone.flush", "maybe", "one of quorum, relaxed");
    }

    #[test]
    fn segment_may_be_smaller_than_the_largest_message() {
        // A common setting: the default of max.message.bytes is 12 bytes larger.
        let small = resolve(&[("segment.bytes", "1048576")]).expect("a larger batch has a segment of its own");
        assert!(small.segment_bytes < small.max_message_bytes as u64);
        assert_eq!(small.check(1, 1 << 24), Ok(()));
    }

    #[test]
    fn min_insync_replicas_above_majority_is_refused() {
        let config = resolve(&[("min.insync.replicas", "2")]).expect("valid alone");
        assert!(config.check(1, 1 << 24).is_err());
        assert!(config.check(3, 1 << 24).is_ok());
        assert!(resolve(&[("max.message.bytes", "32 MiB")]).expect("valid alone").check(1, 1 << 24).is_err());
    }
}
