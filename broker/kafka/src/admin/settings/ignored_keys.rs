//! Kafka settings that have no effect in Flowstone. Tools set them routinely and read them back, so they are stored.
//!
//! A setting belongs here only if ignoring it neither loses nor exposes records. `docs/internals/protocol-details.md` gives the reason for each.

use std::ops::RangeInclusive;
use std::sync::Once;

use super::key::{Effect, Key};
use super::value::ValueType::{self, Boolean, Int, List, Long, Text};

pub(super) const LONG_MAX: &str = "9223372036854775807";
const ANY: RangeInclusive<i64> = i64::MIN..=i64::MAX;

const CODEC: &str = "No effect: the broker compresses at a fixed level.";
const EXPANDED: &str = "No effect: see `limits.decompressed_bytes`.";
const FILES: &str = "No effect: the broker manages its files and indexes by itself.";
const FORMAT: &str = "No effect: records always have format 2.";
const LETTERS: &str = "No effect: a queue needs only the permission to write to its dead-letter topic.";
const RAFT: &str = "No effect: only a replica with all committed records can be elected.";
const THROTTLE: &str = "No effect: `limits.pull_bytes_per_second` limits the copying of replicas.";
const TIERS: &str = "No effect: the broker uploads and deletes objects by itself.";

/// Defines a setting by its names for topics and for brokers. An empty name means that there is no such setting.
const fn key(
    (in_topic, in_broker): (&'static str, &'static str),
    (value_type, range): (ValueType, RangeInclusive<i64>),
    default: Option<&'static str>,
    doc: &'static str,
) -> Key {
    Key {
        in_topic: if in_topic.is_empty() { None } else { Some(in_topic) },
        in_broker: if in_broker.is_empty() { None } else { Some(in_broker) },
        value_type,
        default,
        doc,
        effect: Effect::None { range, logged: Once::new() },
    }
}

const fn from(min: i64) -> RangeInclusive<i64> {
    min..=i64::MAX
}

pub(super) static IGNORED_KEYS: [Key; 21] = [
    key(("compression.gzip.level", "compression.gzip.level"), (Int, 1..=9), Some("-1"), CODEC),
    key(("compression.lz4.level", "compression.lz4.level"), (Int, 1..=17), Some("9"), CODEC),
    key(("compression.zstd.level", "compression.zstd.level"), (Int, -131_072..=22), Some("3"), CODEC),
    key(("errors.deadletterqueue.group.enable", ""), (Boolean, ANY), Some("false"), LETTERS),
    key(("file.delete.delay.ms", "log.segment.delete.delay.ms"), (Long, from(0)), Some("60000"), FILES),
    key(("follower.replication.throttled.replicas", ""), (List, ANY), Some(""), THROTTLE),
    key(("index.interval.bytes", "log.index.interval.bytes"), (Int, from(0)), Some("4096"), FILES),
    key(("leader.replication.throttled.replicas", ""), (List, ANY), Some(""), THROTTLE),
    key(
        ("max.decompressed.message.bytes", "max.decompressed.message.bytes"),
        (Int, 1..=2_147_483_639),
        Some("2147483639"),
        EXPANDED,
    ),
    key(("preallocate", "log.preallocate"), (Boolean, ANY), Some("false"), FILES),
    key(("remote.copy.lag.bytes", "log.remote.copy.lag.bytes"), (Long, from(-1)), Some("-1"), TIERS),
    key(("remote.copy.lag.ms", "log.remote.copy.lag.ms"), (Long, from(-1)), Some("0"), TIERS),
    key(("remote.log.delete.on.disable", ""), (Boolean, ANY), Some("false"), TIERS),
    key(("segment.index.bytes", "log.index.size.max.bytes"), (Int, from(4)), Some("10485760"), FILES),
    key(("segment.jitter.ms", "log.roll.jitter.ms"), (Long, from(0)), Some("0"), FILES),
    key(("unclean.leader.election.enable", "unclean.leader.election.enable"), (Boolean, ANY), Some("false"), RAFT),
    // Kafka 4 has dropped these, but tools for Kafka 3 send them.
    key(("message.downconversion.enable", ""), (Boolean, ANY), None, FORMAT),
    key(("message.format.version", ""), (Text, ANY), None, FORMAT),
    key(("", "follower.replication.throttled.rate"), (Long, from(0)), None, THROTTLE),
    key(("", "leader.replication.throttled.rate"), (Long, from(0)), None, THROTTLE),
    key(("", "replica.alter.log.dirs.io.max.bytes.per.second"), (Long, from(0)), None, THROTTLE),
];
