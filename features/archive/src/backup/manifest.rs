//! [`Manifest`]: the file that completes a backup. It names the file of each partition, and lists the earlier backups.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use flowstone_coordination::metadata::archive::BackupId;
use flowstone_protocol::{BrokerId, Error, Timestamp, TopicPartition, pb};
use prost::Message;

use super::keys;
use super::wire::{self, BackupMessage, Malformed};

const MAGIC: [u8; 8] = *b"FLOWBKUP";
/// The [`Summary::partial`] of a backup of which nothing but the name is known.
pub(super) const DAMAGED: &str = "its manifest is damaged";
/// The beginnings of [marks](Summary::set_mark). Manifests have them, so they must not change.
pub(crate) const LOST: &str = "the archive has lost ";
pub(crate) const UNCHECKED: &str = "the archive may have lost files, and has not been checked since";
/// The mark of a kept backup without a manifest.
pub(super) const VANISHED: &str = "the archive has lost its manifest";

/// What a list of backups shows of one backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Summary {
    /// Number and random part of the backup's name.
    pub id: BackupId,
    /// The recovery point: a complete backup has all records of archived topics that were committed before this time.
    pub at: Timestamp,
    /// For how long the cluster has been taking backups. Backups expire by this clock. It leaves out long gaps, so that
    /// neither an outage nor a jump of the wall clock expires all backups at once.
    pub clock: Duration,
    /// The cluster's `backup.interval`.
    pub interval: Duration,
    /// Why the backup is partial; empty if it is complete.
    pub partial: String,
    /// Number of topics, without internal ones.
    pub topics: u32,
    /// Number of their partitions.
    pub partitions: u32,
    /// Number of partitions of archived topics that missed the backup.
    pub missing: u32,
    /// Size of the objects that the backup names.
    pub bytes: u64,
    /// Whether an operator has asked for the backup.
    pub by_hand: bool,
    /// Set if this is the last backup with a topic that was deleted: the [`Self::clock`] of the first one without it.
    pub topic_deleted: Option<Duration>,
    /// The topics whose records a restore would lack; `None` if the backup has not stored that.
    pub lacking: Option<pb::LackingTopics>,
}

impl Summary {
    /// Returns whether every partition took part, and every transaction is whole or absent.
    pub fn is_complete(&self) -> bool {
        self.partial.is_empty()
    }

    /// Returns whether the backup was finished and has not expired, but its manifest is gone.
    pub fn lacks_manifest(&self) -> bool {
        self.partial.ends_with(VANISHED)
    }

    pub(crate) fn is_marked(&self) -> bool {
        self.unmarked() != self.partial
    }

    /// Replaces the *mark*: the end of [`Self::partial`] that says what the archive has lost of the backup.
    pub(crate) fn set_mark(&mut self, mark: Option<&str>) {
        self.partial = match (self.unmarked(), mark) {
            (reason, None) => reason.to_owned(),
            ("", Some(mark)) => mark.to_owned(),
            (reason, Some(mark)) => format!("{reason}; {mark}"),
        };
    }

    fn unmarked(&self) -> &str {
        let at = self.partial.find(LOST).or_else(|| self.partial.find(UNCHECKED));
        at.map_or(&self.partial, |at| self.partial[..at].trim_end_matches("; "))
    }

    /// Converts the summary for the public API.
    pub fn to_pb(&self) -> pb::Backup {
        pb::Backup {
            number: self.id.number,
            at_ms: self.at.get(),
            partial_reason: self.partial.clone(),
            topics: self.topics,
            partitions: self.partitions,
            partitions_missing: self.missing,
            bytes: self.bytes,
            by_hand: self.by_hand,
            has_deleted_topic: self.topic_deleted.is_some(),
            unreadable: self.partial == DAMAGED,
            topic: None,
            lacking: self.lacking.clone(),
        }
    }
}

/// A broker's file, and the partitions that a backup takes from it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Part {
    /// The backup for which the file was written. It is an earlier one for partitions that missed a backup.
    pub backup: BackupId,
    /// The broker that wrote the file.
    pub broker: BrokerId,
    /// The partitions, including those of `__consumer_offsets` and `__schemas`, each with the size of its objects.
    pub partitions: BTreeMap<TopicPartition, u64>,
}

impl Part {
    /// Returns the key of the broker's file.
    pub fn key(&self) -> String {
        keys::broker(self.backup, self.broker)
    }
}

/// The content of a backup's file `manifest`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Manifest {
    /// The backup itself.
    pub summary: Summary,
    /// No partition is in two parts.
    pub parts: Vec<Part>,
    /// The earlier backups that have not expired, newest first.
    pub earlier: Vec<Summary>,
    /// Number of the backup at which the cluster found one in its prefix that it had not begun; `None` once an operator
    /// has looked into that. Each manifest passes this on, because the metadata remembers only its latest backups.
    pub shared_from: Option<u64>,
}

impl Manifest {
    /// Returns the key of the manifest.
    pub fn key(&self) -> String {
        keys::manifest(self.summary.id)
    }

    /// Returns the keys of the files that the manifest names.
    pub fn files(&self) -> Vec<String> {
        self.parts.iter().map(Part::key).chain([keys::metadata(self.summary.id)]).collect()
    }

    /// Returns this backup and the earlier ones, newest first.
    pub fn index(&self) -> impl Iterator<Item = &Summary> {
        [&self.summary].into_iter().chain(&self.earlier)
    }

    /// Returns the content of the file.
    pub fn encode(&self) -> Bytes {
        wire::encode(MAGIC, &self.show())
    }

    /// Decodes the file with the key `key`.
    ///
    /// # Errors
    /// `UNSUPPORTED` if a newer release wrote the file; `CORRUPT_LOG` if it is damaged, or belongs under another key.
    pub fn decode(key: &str, file: &Bytes) -> Result<Self, Error> {
        let manifest = wire::decode(MAGIC, key, file, Self::parse)?;
        if manifest.key() == key { Ok(manifest) } else { Err(wire::damaged(key, "it belongs to another backup")) }
    }

    pub(super) fn show(&self) -> ManifestMessage {
        let (parts, earlier) = (self.parts.iter().map(show_part), self.earlier.iter().map(show_summary));
        ManifestMessage {
            summary: Some(show_summary(&self.summary)),
            parts: parts.collect(),
            earlier: earlier.collect(),
            shared_from: self.shared_from,
        }
    }

    pub(super) fn parse(message: ManifestMessage) -> Result<Self, Malformed> {
        Ok(Self {
            summary: parse_summary(message.summary.ok_or("summary")?)?,
            parts: message.parts.into_iter().map(parse_part).collect::<Result<_, _>>()?,
            earlier: message.earlier.into_iter().map(parse_summary).collect::<Result<_, _>>()?,
            shared_from: message.shared_from,
        })
    }
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct ManifestMessage {
    #[prost(message, optional, tag = "1")]
    summary: Option<SummaryMessage>,
    #[prost(message, repeated, tag = "2")]
    parts: Vec<PartMessage>,
    #[prost(message, repeated, tag = "3")]
    earlier: Vec<SummaryMessage>,
    #[prost(uint64, optional, tag = "4")]
    shared_from: Option<u64>,
}

#[derive(Clone, PartialEq, Message)]
struct SummaryMessage {
    #[prost(message, optional, tag = "1")]
    id: Option<BackupMessage>,
    #[prost(int64, tag = "2")]
    at_ms: i64,
    #[prost(uint64, tag = "3")]
    clock_ms: u64,
    #[prost(uint64, tag = "4")]
    interval_ms: u64,
    #[prost(string, tag = "5")]
    partial: String,
    #[prost(uint32, tag = "6")]
    topics: u32,
    #[prost(uint32, tag = "7")]
    partitions: u32,
    #[prost(uint32, tag = "8")]
    missing: u32,
    #[prost(uint64, tag = "9")]
    bytes: u64,
    #[prost(bool, tag = "10")]
    by_hand: bool,
    #[prost(uint64, optional, tag = "11")]
    topic_deleted_ms: Option<u64>,
    // STORED(0.4.0): Its manifests lack this field.
    #[prost(message, optional, tag = "12")]
    lacking: Option<pb::LackingTopics>,
}

#[derive(Clone, PartialEq, Message)]
struct PartMessage {
    #[prost(message, optional, tag = "1")]
    backup: Option<BackupMessage>,
    #[prost(int32, tag = "2")]
    broker: i32,
    #[prost(message, repeated, tag = "3")]
    topics: Vec<TopicMessage>,
}

/// Partitions of one topic. Both lists have the same length.
#[derive(Clone, PartialEq, Message)]
struct TopicMessage {
    #[prost(bytes = "vec", tag = "1")]
    topic: Vec<u8>,
    #[prost(int32, repeated, tag = "2")]
    partitions: Vec<i32>,
    #[prost(uint64, repeated, tag = "3")]
    bytes: Vec<u64>,
}

fn show_summary(summary: &Summary) -> SummaryMessage {
    let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    SummaryMessage {
        id: wire::show_backup(summary.id),
        at_ms: summary.at.get(),
        clock_ms: millis(summary.clock),
        interval_ms: millis(summary.interval),
        partial: summary.partial.clone(),
        topics: summary.topics,
        partitions: summary.partitions,
        missing: summary.missing,
        bytes: summary.bytes,
        by_hand: summary.by_hand,
        topic_deleted_ms: summary.topic_deleted.map(millis),
        lacking: summary.lacking.clone(),
    }
}

fn parse_summary(message: SummaryMessage) -> Result<Summary, Malformed> {
    Ok(Summary {
        id: wire::parse_backup(message.id.as_ref())?,
        at: Timestamp::new(message.at_ms),
        clock: Duration::from_millis(message.clock_ms),
        interval: Duration::from_millis(message.interval_ms),
        partial: message.partial,
        topics: message.topics,
        partitions: message.partitions,
        missing: message.missing,
        bytes: message.bytes,
        by_hand: message.by_hand,
        topic_deleted: message.topic_deleted_ms.map(Duration::from_millis),
        lacking: message.lacking,
    })
}

fn show_part(part: &Part) -> PartMessage {
    let partitions: Vec<(&TopicPartition, &u64)> = part.partitions.iter().collect();
    let topics = partitions.chunk_by(|a, b| a.0.topic == b.0.topic).map(|of_topic| TopicMessage {
        topic: of_topic[0].0.topic.to_bytes().to_vec(),
        partitions: of_topic.iter().map(|(tp, _)| tp.partition.get()).collect(),
        bytes: of_topic.iter().map(|(_, bytes)| **bytes).collect(),
    });
    PartMessage { backup: wire::show_backup(part.backup), broker: part.broker.get(), topics: topics.collect() }
}

fn parse_part(message: PartMessage) -> Result<Part, Malformed> {
    let mut partitions = BTreeMap::new();
    for topic in message.topics {
        if topic.partitions.len() != topic.bytes.len() {
            return Err("bytes");
        }
        for (partition, bytes) in topic.partitions.into_iter().zip(topic.bytes) {
            partitions.insert(TopicPartition::from_fields(&topic.topic, partition).ok_or("topic")?, bytes);
        }
    }
    Ok(Part { backup: wire::parse_backup(message.backup.as_ref())?, broker: BrokerId::new(message.broker), partitions })
}
