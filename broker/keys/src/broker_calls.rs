//! The calls between brokers that key indexes make, and their messages.

use bytes::{Buf, BufMut, Bytes};
use flowstone_broker_node::cluster::broker_calls::{Opaque, Payload};
use flowstone_protocol::partitioner::KeyPartitioner;
use flowstone_protocol::{Error, ErrorCode, PartitionId, TopicId, TopicPartition};

flowstone_broker_node::broker_calls! {
    malformed = malformed;
    /// Carries a message between two indexes of one partition.
    KeyIndex(ToIndex) -> Opaque, Harmless, "KeyIndex";
    /// Asks a leader for strays: keys that lie in its partitions, but belong in others.
    KeyStrays(Question) -> Answers, Harmless, "KeyStrays";
}

fn malformed(call: &str, _reason: String) -> Error {
    Error::new(ErrorCode::InvalidRequest, format!("the call `{call}` is malformed"))
}

/// ```text
///   topic id: u128 | partition: i32 | the index's own message
/// ```
#[derive(Clone, Debug)]
pub(crate) struct ToIndex {
    /// `None` if the request is too short to name a partition. It is then answered like one for an unknown partition.
    pub(crate) tp: Option<TopicPartition>,
    pub(crate) message: Bytes,
}

impl Payload for ToIndex {
    fn to_bytes(&self) -> Bytes {
        let Some(tp) = self.tp else { return Bytes::new() };
        [&tp.topic.get().to_be_bytes()[..], &tp.partition.get().to_be_bytes(), &self.message].concat().into()
    }

    fn from_bytes(mut bytes: Bytes) -> Result<Self, String> {
        let numbers = bytes.try_get_u128().ok().zip(bytes.try_get_i32().ok());
        let tp = numbers.map(|(topic, number)| TopicPartition::new(TopicId::new(topic), PartitionId::new(number)));
        Ok(Self { tp, message: bytes })
    }
}

/// ```text
///   topic id: u128 | partitioner: u8 | count: u32 | partitions: i32 each | 1 and the key, or nothing
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Question {
    pub(crate) topic: TopicId,
    pub(crate) partitioner: KeyPartitioner,
    pub(crate) partitions: Vec<PartitionId>,
    /// The key to search for among the strays.
    pub(crate) key: Option<Bytes>,
}

/// The answer for one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Told {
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

/// The answers in the order of the question's partitions, one byte each.
#[derive(Debug)]
pub(crate) struct Answers(pub(crate) Vec<Told>);

impl Payload for Answers {
    fn to_bytes(&self) -> Bytes {
        self.0.iter().map(|told| *told as u8).collect()
    }

    fn from_bytes(bytes: Bytes) -> Result<Self, String> {
        let known = [Told::Building, Told::NoStrays, Told::Strays, Told::KeyDeleted, Told::KeyPresent];
        let told = |byte: &u8| known.into_iter().find(|told| *told as u8 == *byte).unwrap_or(Told::Silent);
        Ok(Self(bytes.iter().map(told).collect()))
    }
}

impl Payload for Question {
    fn to_bytes(&self) -> Bytes {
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

    fn from_bytes(bytes: Bytes) -> Result<Self, String> {
        Self::decode(bytes).ok_or_else(|| "it is too short, or names no known partitioner".to_owned())
    }
}

impl Question {
    fn decode(mut bytes: Bytes) -> Option<Self> {
        let topic = TopicId::new(bytes.try_get_u128().ok()?);
        let partitioner = *KeyPartitioner::ALL.get(usize::from(bytes.try_get_u8().ok()?))?;
        let count = bytes.try_get_u32().ok()?;
        let partitions = (0..count).map(|_| bytes.try_get_i32().ok().map(PartitionId::new)).collect::<Option<_>>()?;
        let key = bytes.try_get_u8().is_ok().then_some(bytes);
        Some(Self { topic, partitioner, partitions, key })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_to_an_index_and_answers_keep_their_form_on_the_wire() {
        let (tp, message) = (Some(TopicPartition::new(TopicId::new(9), PartitionId::new(7))), Bytes::from("own"));
        let bytes = Bytes::from([&[0; 15][..], &[9, 0, 0, 0, 7], b"own"].concat());
        assert_eq!(ToIndex { tp, message: message.clone() }.to_bytes(), bytes);
        assert_eq!(ToIndex::from_bytes(bytes.slice(..19)).map(|it| it.tp), Ok(None));
        assert_eq!(ToIndex::from_bytes(bytes).map(|it| (it.tp, it.message)), Ok((tp, message)));

        assert_eq!(Answers(vec![Told::NoStrays, Told::KeyPresent]).to_bytes()[..], [2, 5]);
        let answers = Answers::from_bytes(Bytes::from_static(&[4, 6])).map(|it| it.0);
        assert_eq!(answers, Ok(vec![Told::KeyDeleted, Told::Silent]));
    }

    #[test]
    fn question_survives_its_encoding_and_any_damage_is_no_panic() {
        for key in [None, Some(Bytes::new()), Some(Bytes::from_static(b"ada"))] {
            let partitions = vec![PartitionId::new(0), PartitionId::new(7)];
            let question = Question { topic: TopicId::new(9), partitioner: KeyPartitioner::Fnv1a, partitions, key };
            let bytes = question.to_bytes();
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
