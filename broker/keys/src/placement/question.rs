//! The call by which a broker asks a leader for strays: keys that lie in its partitions, but belong in others.
//!
//! ```text
//!   request:  topic id: u128 | partitioner: u8 | count: u32 | partitions: i32 each | 1 and the key, or nothing
//!   response: one byte for each partition
//! ```

use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};
use flowstone_broker_node::partitions::open::LocalReplica;
use flowstone_keys::PageRequest;
use flowstone_protocol::partitioner::KeyPartitioner;
use flowstone_protocol::{Error, ErrorCode, Offset, PartitionId, TopicId, TopicPartition};
use flowstone_replication::Role;
use futures::future::BoxFuture;
use futures::{StreamExt, stream};

use crate::Keys;

pub(crate) const METHOD: &str = "KeyStrays";
const SEARCHES_AT_ONCE: usize = 32;
const NEWEST: PageRequest =
    PageRequest { from: Offset::ZERO, until: None, is_newest_first: true, records_max: 1, bytes_max: 1 };

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Question {
    pub(super) topic: TopicId,
    pub(super) partitioner: KeyPartitioner,
    pub(super) partitions: Vec<PartitionId>,
    /// The key to search for among the strays.
    pub(super) key: Option<Bytes>,
}

/// The answer for one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Told {
    /// No leader has answered.
    Silent = 0,
    /// The leader's index has not judged all records by the partitioner yet.
    Building = 1,
    NoStrays = 2,
    /// There may be strays, but the key of the question is none.
    Strays = 3,
    /// The key has records there, and the last is a tombstone.
    KeyDeleted = 4,
    KeyPresent = 5,
}

impl Told {
    pub(super) fn decode(byte: Option<u8>) -> Self {
        let known = [Self::Building, Self::NoStrays, Self::Strays, Self::KeyDeleted, Self::KeyPresent];
        known.into_iter().find(|told| Some(*told as u8) == byte).unwrap_or(Self::Silent)
    }
}

impl Question {
    pub(super) fn encode(&self) -> Bytes {
        let mut bytes = Vec::new();
        bytes.put_u128(self.topic.get());
        bytes.put_u8(self.partitioner as u8);
        bytes.put_u32(self.partitions.len() as u32);
        self.partitions.iter().for_each(|partition| bytes.put_i32(partition.get()));
        if let Some(key) = &self.key {
            bytes.put_u8(1);
            bytes.extend_from_slice(key);
        }
        bytes.into()
    }

    fn decode(mut bytes: Bytes) -> Option<Self> {
        let topic = TopicId::new(bytes.try_get_u128().ok()?);
        let partitioner = *KeyPartitioner::ALL.get(usize::from(bytes.try_get_u8().ok()?))?;
        let count = bytes.try_get_u32().ok()?;
        let partitions = (0..count).map(|_| bytes.try_get_i32().ok().map(PartitionId::new)).collect::<Option<_>>()?;
        let key = bytes.try_get_u8().is_ok().then_some(bytes);
        Some(Self { topic, partitioner, partitions, key })
    }
}

/// Answers another broker's question, or this one's.
pub(crate) fn answer(keys: Arc<Keys>, request: Bytes) -> BoxFuture<'static, Result<Bytes, Error>> {
    Box::pin(async move {
        let malformed = || Error::new(ErrorCode::InvalidRequest, format!("the call `{METHOD}` is malformed"));
        let question = Question::decode(request).ok_or_else(malformed)?;
        let looks: Vec<_> = question.partitions.iter().map(|partition| look(&keys, &question, *partition)).collect();
        let told: Vec<Told> = stream::iter(looks).buffered(SEARCHES_AT_ONCE).collect().await;
        Ok(told.into_iter().map(|told| told as u8).collect())
    })
}

async fn look(keys: &Keys, question: &Question, partition: PartitionId) -> Told {
    let tp = TopicPartition { topic: question.topic, partition };
    let replica = keys.node.replicas.get(tp);
    if !matches!(replica, Some(LocalReplica::Open(open)) if open.replica.status().role == Role::Leader) {
        return Told::Silent;
    }
    let Some(indexed) = keys.indexed(tp).filter(|it| it.index.has_judged_by(question.partitioner)) else {
        return Told::Building;
    };
    if !indexed.index.may_have_strays() {
        return Told::NoStrays;
    }
    let Some(key) = &question.key else { return Told::Strays };
    match indexed.index.history(key, NEWEST).await {
        Ok(page) if page.version.last.is_some() => Told::KeyPresent,
        Ok(page) if page.records.is_empty() && page.next.is_none() => Told::Strays,
        Ok(_) => Told::KeyDeleted,
        Err(_) => Told::Silent,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn question_survives_its_encoding_and_any_damage_is_no_panic() {
        for key in [None, Some(Bytes::new()), Some(Bytes::from_static(b"ada"))] {
            let partitions = vec![PartitionId::new(0), PartitionId::new(7)];
            let question = Question { topic: TopicId::new(9), partitioner: KeyPartitioner::Fnv1a, partitions, key };
            let bytes = question.encode();
            assert_eq!(Question::decode(bytes.clone()), Some(question));
            assert!((0..29).all(|length| Question::decode(bytes.slice(..length)).is_none()));
            for (at, byte) in (0..bytes.len()).flat_map(|at| [(at, 0), (at, 3), (at, 255)]) {
                let mut damaged = bytes.to_vec();
                damaged[at] = byte;
                assert!(Question::decode(damaged.into()).is_none_or(|read| read.partitions.len() <= 3));
            }
        }
    }
}
