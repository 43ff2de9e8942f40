//! The version of a key, its text form, and the conditions of appends.

use std::fmt;
use std::str::FromStr;

use flowstone_protocol::pb;
use serde::{Serialize, Serializer};

use crate::error::{Error, ErrorCode, Result};

/// The state of a key at the time of a read or an append.
///
/// Its text, such as `3fa85f64-17-42`, has the beginning of the topic's id, [`last_offset`](Self::last_offset) or
/// `none`, and [`since`](Self::since). In quotes it is a valid HTTP `ETag`. Two reads of an unchanged key can give
/// different versions, since `since` grows with the partition. Both stay valid until the key changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Version {
    /// First bytes of the topic's id. Offsets mean nothing in a topic that was deleted and created again.
    topic: Option<u32>,
    last_offset: Option<i64>,
    since: i64,
}

/// What must hold for an append to be stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Condition {
    /// The key has got no record since it had this version.
    Unchanged(Version),
    /// The key's newest record has this offset. With `None`, the key has no record or is deleted. This costs a read.
    LastOffset(Option<i64>),
    /// Nothing. The events are still stored together and once, which costs a read.
    Any,
}

impl From<Version> for Condition {
    fn from(version: Version) -> Self {
        Self::Unchanged(version)
    }
}

impl Version {
    /// Creates a version that is bound to no topic. `Version::new(None, 0)` holds for a key that never had a record.
    pub fn new(last_offset: Option<i64>, since: i64) -> Self {
        Self { topic: None, last_offset, since }
    }

    /// Returns a version of the same topic with other offsets.
    #[must_use]
    pub fn at(self, last_offset: Option<i64>, since: i64) -> Self {
        Self { last_offset, since, ..self }
    }

    /// Returns the offset of the key's newest record; `None` if the key has no record or is deleted.
    pub fn last_offset(&self) -> Option<i64> {
        self.last_offset
    }

    /// Returns the offset below which the read has seen all records of the partition.
    pub fn since(&self) -> i64 {
        self.since
    }

    pub(super) fn from_pb(topic_id: &[u8], version: Option<pb::KeyVersion>) -> Result<Self> {
        let missing = || Error::new(ErrorCode::Internal, "the broker's answer has no version of the key; report this");
        let pb::KeyVersion { last_offset, since } = version.ok_or_else(missing)?;
        Ok(Self { topic: tag(topic_id), last_offset, since })
    }

    pub(super) fn to_pb(self) -> pb::KeyVersion {
        pb::KeyVersion { last_offset: self.last_offset, since: self.since }
    }

    pub(super) fn is_of(&self, topic_id: &[u8]) -> bool {
        self.topic.is_none() || self.topic == tag(topic_id)
    }

    pub(super) fn is_of_same_topic(&self, other: &Self) -> bool {
        self.topic == other.topic
    }

    fn parse(text: &str) -> Option<Self> {
        let mut parts = text.rsplit('-');
        let since = parts.next()?.parse().ok()?;
        let last_offset = match parts.next()? {
            "none" => None,
            offset => Some(offset.parse().ok()?),
        };
        let topic = parts.next().map(|topic| u32::from_str_radix(topic, 16)).transpose().ok()?;
        let version = Self { topic, last_offset, since };
        // The comparison refuses signs, leading zeros and further parts.
        (last_offset < Some(since) && version.to_string() == text).then_some(version)
    }
}

fn tag(topic_id: &[u8]) -> Option<u32> {
    topic_id.first_chunk().copied().map(u32::from_be_bytes)
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(topic) = self.topic {
            write!(f, "{topic:08x}-")?;
        }
        match self.last_offset {
            Some(offset) => write!(f, "{offset}-{}", self.since),
            None => write!(f, "none-{}", self.since),
        }
    }
}

impl FromStr for Version {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let message = "this is not the version of a key, such as `3fa85f64-17-42`; pass one that a read has returned";
        Self::parse(text).ok_or_else(|| Error::new(ErrorCode::InvalidRequest, message))
    }
}

impl Serialize for Version {
    fn serialize<S: Serializer>(&self, serializer: S) -> std::result::Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn version_survives_its_text() {
        let read = |last_offset, since| Version::from_pb(&[10; 16], Some(pb::KeyVersion { last_offset, since }));
        for (version, text) in [
            (read(Some(17), 42).unwrap(), "0a0a0a0a-17-42"),
            (read(None, i64::MAX).unwrap(), "0a0a0a0a-none-9223372036854775807"),
            (Version::new(Some(0), 1), "0-1"),
            (Version::new(None, 0), "none-0"),
        ] {
            assert_eq!((version.to_string().as_str(), text.parse().ok()), (text, Some(version)));
        }
    }

    #[test]
    fn other_texts_are_refused() {
        for text in ["", "17", "-17-42", "42-42", "+1-2", "01-2", "1--2", "none-none", "a-1-2", "0-0a0a0a0a-1-2", "ü"]
        {
            assert_eq!(text.parse::<Version>().map_err(|error| error.code()), Err(ErrorCode::InvalidRequest), "{text}");
        }
    }

    #[test]
    fn mutated_text_is_refused_or_valid() {
        let mut random = StdRng::seed_from_u64(49);
        for _ in 0..10_000 {
            let mut text = b"3fa85f64-17-42".to_vec();
            for _ in 0..random.random_range(1..4) {
                let at = random.random_range(0..text.len());
                text[at] = b"0189af-+n \xff"[random.random_range(0..11)];
            }
            if let Ok(version) = String::from_utf8_lossy(&text).parse::<Version>() {
                assert!(version.last_offset.is_none_or(|last| (0..version.since).contains(&last)), "{version}");
            }
        }
    }
}
