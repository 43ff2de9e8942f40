//! How the keys of a topic are assigned to its partitions: by its setting, and in fact.
//!
//! Kafka's clients disagree about a key's partition. The topic setting `flowstone.key.partitioner` names the one that
//! this client follows. [`Admin::placement`](crate::Admin::placement) tells which one the records follow.

pub(crate) mod judge;
pub(crate) mod sample;

use std::fmt;

use flowstone_protocol::partitioner;
use serde::Serialize;

/// A value of the topic setting `flowstone.key.partitioner`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum KeyPartitioner {
    /// The default of Kafka's Java client, and of topics.
    #[default]
    Murmur2,
    /// The default of librdkafka, and of the Python, Go and .NET clients that are built on it. Those send an empty key
    /// to a random partition; here it belongs in partition 0.
    Crc32,
    /// The default of sarama, and `Hash` of kafka-go.
    Fnv1a,
}

impl KeyPartitioner {
    pub(crate) const ALL: [Self; 3] = [Self::Murmur2, Self::Crc32, Self::Fnv1a];

    /// Returns the partitioner that this value of the setting names.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|partitioner| partitioner.as_str().eq_ignore_ascii_case(name.trim()))
    }

    /// Returns the value of the setting, such as `crc32`.
    pub fn as_str(self) -> &'static str {
        self.function().as_str()
    }

    /// Returns the partition of `key` in a topic with this many partitions.
    ///
    /// # Panics
    /// If `partitions` is not positive.
    #[inline]
    pub fn partition(self, key: &[u8], partitions: i32) -> i32 {
        self.function().partition(key, partitions).get()
    }

    #[inline]
    fn function(self) -> partitioner::KeyPartitioner {
        match self {
            Self::Murmur2 => partitioner::KeyPartitioner::Murmur2,
            Self::Crc32 => partitioner::KeyPartitioner::Crc32,
            Self::Fnv1a => partitioner::KeyPartitioner::Fnv1a,
        }
    }
}

impl fmt::Display for KeyPartitioner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// What a sample of a topic's keys shows; returned by [`Admin::placement`](crate::Admin::placement).
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Placement {
    /// The topic's setting.
    pub partitioner: KeyPartitioner,
    /// Number of sampled keys. A key counts once in each partition that has it. Empty keys do not count.
    pub sampled: usize,
    /// Number of those that lie in another partition than the setting gives them now.
    pub misplaced: usize,
    /// The partitioners that explain all sampled keys. A small sample may fit several.
    pub follows: Vec<KeyPartitioner>,
    /// Earlier numbers of partitions that this explanation needs; empty unless partitions seem to have been added.
    pub earlier_partitions: Vec<i32>,
    /// The conclusion.
    pub verdict: Verdict,
    /// The conclusion as one sentence for people.
    pub message: String,
    /// The command that makes the setting fit the records, if there is one.
    pub command: Option<String>,
    /// Another partitioner that explains most sampled keys, and more of them than the setting does.
    #[serde(skip)]
    pub(crate) prevailing: Option<KeyPartitioner>,
}

/// Whether a topic's records follow its setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Verdict {
    /// The setting explains all sampled keys.
    Fits,
    /// Another partitioner explains all of them.
    Other,
    /// No partitioner does.
    Mixed,
    /// No record with a key could be sampled.
    Unknown,
}

impl Placement {
    /// Returns the message, with the command if there is one.
    pub fn advice(&self) -> String {
        match &self.command {
            Some(command) => format!("{}; to follow the records, run `{command}`", self.message),
            None => self.message.clone(),
        }
    }
}
