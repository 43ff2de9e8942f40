//! The files with erasures, and those with the names of replaced objects. None is ever changed.

use bytes::Bytes;
use flowstone_protocol::{ClusterId, Error, Offset, Timestamp, TopicId, TopicPartition, pb};
use flowstone_storage::{ErasedKey, Erasure, Finding, KeyHash, ObjectName};
use prost::Message;

use super::Step;
use crate::backup::wire;
use crate::names;
use crate::store::Store;

const ERASURES_MAGIC: [u8; 8] = *b"FLOWERAS";
const REPLACED_MAGIC: [u8; 8] = *b"FLOWREPL";

/// One of a cluster's two folders.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Folder {
    Erasures(ClusterId),
    Replaced(ClusterId),
}

/// A listed file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct File {
    pub(crate) key: String,
    pub(crate) tp: TopicPartition,
    pub(crate) step: Step,
}

impl Folder {
    fn prefix(self) -> String {
        match self {
            Self::Erasures(cluster) => format!("{cluster}/erasures/"),
            Self::Replaced(cluster) => format!("{cluster}/replaced/"),
        }
    }

    pub(crate) fn key(self, tp: TopicPartition, step: Step, random: u64) -> String {
        format!("{}{tp}/{:04}-{:020}-{random:016x}", self.prefix(), step.history, step.index)
    }

    /// Lists the files of `topic`, or of all topics.
    pub(crate) async fn list(self, store: &dyn Store, topic: Option<TopicId>) -> Result<Vec<File>, Error> {
        self.list_below(store, topic.map(|topic| format!("{topic}/")).unwrap_or_default()).await
    }

    /// Lists the deleted files of `topic` that the store can still bring back, each with the end of that time.
    pub(crate) async fn list_soft_deleted(self, store: &dyn Store, topic: TopicId) -> Result<Vec<(File, i64)>, Error> {
        let deleted = store.soft_deleted(&format!("{}{topic}/", self.prefix())).await?;
        Ok(deleted.into_iter().filter_map(|file| Some((self.parse(file.key)?, file.until_ms))).collect())
    }

    pub(crate) async fn list_partition(self, store: &dyn Store, tp: TopicPartition) -> Result<Vec<File>, Error> {
        self.list_below(store, format!("{tp}/")).await
    }

    async fn list_below(self, store: &dyn Store, path: String) -> Result<Vec<File>, Error> {
        let listed = store.list(&(self.prefix() + &path)).await?;
        Ok(listed.into_iter().filter_map(|file| self.parse(file.key)).collect())
    }

    /// Returns `None` unless [`Self::key`] gives exactly this key.
    pub(super) fn parse(self, key: String) -> Option<File> {
        let [_, _, topic, partition, name] = key.split('/').collect::<Vec<_>>()[..] else { return None };
        let [history, index, random] = name.split('-').collect::<Vec<_>>()[..] else { return None };
        let tp = TopicPartition::new(topic.parse().ok()?, partition.parse().ok()?);
        let step = Step { history: history.parse().ok()?, index: index.parse().ok()? };
        (self.key(tp, step, u64::from_str_radix(random, 16).ok()?) == key).then_some(File { key, tp, step })
    }
}

/// Converts an erasure for a mirror.
pub fn show_erasure(erasure: &Erasure) -> pb::ErasedHash {
    let (index, has_tombstone) = (erasure.index.get(), erasure.tombstone_until.is_some());
    pb::ErasedHash { index, has_tombstone, ..show(&erasure.target()) }
}

fn show(erased: &ErasedKey) -> pb::ErasedHash {
    pb::ErasedHash {
        hash: Bytes::copy_from_slice(&erased.key.0),
        end: erased.end.get(),
        begun_at: erased.finding.at.map(Timestamp::get),
        records: erased.finding.records,
        ..Default::default()
    }
}

/// Returns the erasure without its tombstone; `None` if it is malformed.
pub fn parse_erasure(shown: &pb::ErasedHash) -> Option<ErasedKey> {
    let key = KeyHash(shown.hash[..].try_into().ok()?);
    let finding = Finding { at: shown.begun_at.filter(|at| *at >= 0).map(Timestamp::new), records: shown.records };
    let erased = ErasedKey { key, end: Offset::new(shown.end), tombstone_until: None, finding };
    (shown.end >= i64::from(shown.has_tombstone)).then_some(erased)
}

/// Leaves only the erasure with the highest end of each key.
pub(crate) fn keep_latest(keys: &mut Vec<ErasedKey>) {
    keys.sort_unstable_by_key(|it| (it.key, std::cmp::Reverse(it.end)));
    keys.dedup_by_key(|it| it.key);
}

pub(crate) fn encode_erasures(keys: &[ErasedKey]) -> Bytes {
    wire::encode(ERASURES_MAGIC, &ErasuresMessage { erasures: keys.iter().map(show).collect() })
}

pub(crate) fn decode_erasures(key: &str, file: &Bytes) -> Result<Vec<ErasedKey>, Error> {
    wire::decode(ERASURES_MAGIC, key, file, |message: ErasuresMessage| {
        message.erasures.iter().map(|it| parse_erasure(it).ok_or("erasures")).collect()
    })
}

pub(crate) fn encode_replaced(objects: &[ObjectName]) -> Bytes {
    wire::encode(REPLACED_MAGIC, &ReplacedMessage { objects: objects.iter().map(names::object).collect() })
}

pub(crate) fn decode_replaced(key: &str, file: &Bytes) -> Result<Vec<ObjectName>, Error> {
    wire::decode(REPLACED_MAGIC, key, file, |message: ReplacedMessage| {
        message.objects.iter().map(|it| names::parse_object(it).ok_or("objects")).collect()
    })
}

#[derive(Clone, PartialEq, Message)]
struct ErasuresMessage {
    #[prost(message, repeated, tag = "1")]
    erasures: Vec<pb::ErasedHash>,
}

#[derive(Clone, PartialEq, Message)]
struct ReplacedMessage {
    #[prost(string, repeated, tag = "1")]
    objects: Vec<String>,
}
