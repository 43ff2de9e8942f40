//! The partitions of one fetch session: where the client reads each, and which offsets the broker has last sent.

use std::collections::BTreeMap;

use bytestring::ByteString;
use flowstone_broker_node::records::poll::{PartitionWatch, Turn};
use flowstone_kafka::ErrorCode;
use flowstone_kafka::messages::{DivergingEpoch, FetchPartition, FetchRequest, FetchablePartitionResponse};
use uuid::Uuid;

use crate::topic_names::TopicName;

/// A partition's number, and its topic's id and name as the client gives them. The topic need not exist.
type Key = (i32, Uuid, ByteString);

/// One partition of a session.
pub(crate) struct Entry {
    pub(crate) topic: TopicName,
    /// The client's last request for this partition.
    pub(crate) asked: FetchPartition,
    /// Log start, last stable offset and high watermark in the last answer. `None` before it, and after an error.
    sent: Option<[i64; 3]>,
}

impl Entry {
    /// Stores the offsets of `answer`. Returns whether the answer tells the client anything new.
    fn record(&mut self, answer: &FetchablePartitionResponse) -> bool {
        let offsets = [answer.log_start_offset, answer.last_stable_offset, answer.high_watermark];
        let before = std::mem::replace(&mut self.sent, (answer.error_code == ErrorCode::NONE).then_some(offsets));
        self.sent.is_none()
            || self.sent != before
            || has_records(answer)
            || answer.preferred_read_replica >= 0
            || answer.diverging_epoch != DivergingEpoch::default()
    }
}

/// The partitions of one session. The maps are trees, because those free memory when the session shrinks.
#[derive(Default)]
pub(crate) struct SessionPartitions {
    turns: BTreeMap<Key, Turn>,
    pub(crate) entries: BTreeMap<Turn, Entry>,
    pub(crate) watch: PartitionWatch,
}

impl SessionPartitions {
    /// Creates the partitions of a new session. `answers` has one element per partition of `request`, in its order.
    pub(super) fn new<'a>(
        request: &FetchRequest,
        mut answers: impl Iterator<Item = &'a FetchablePartitionResponse>,
    ) -> Self {
        let mut new = Self::default();
        new.set(request, |entry| {
            entry.record(answers.next().expect("an answer for each partition"));
        });
        new
    }

    /// Adds or changes the partitions that `request` names, and then removes those that it forgets.
    pub(super) fn update(&mut self, request: &FetchRequest) {
        self.set(request, |_| {});
        for topic in &request.forgotten_topics_data {
            for partition in &topic.partitions {
                if let Some(turn) = self.turns.remove(&(*partition, topic.topic_id, topic.topic.clone())) {
                    self.entries.remove(&turn);
                    self.watch.remove(turn);
                }
            }
        }
    }

    /// Records the answer for a visited partition. Returns the partition's topic and number if the response must
    /// contain the answer. A partition with records moves behind all others, so that `max_bytes` starves none.
    pub(crate) fn answered(&mut self, turn: Turn, answer: &FetchablePartitionResponse) -> Option<(TopicName, i32)> {
        let entry = self.entries.get_mut(&turn)?;
        let (topic, partition) = entry.record(answer).then(|| (entry.topic.clone(), entry.asked.partition))?;
        if has_records(answer) {
            let (entry, last) = (self.entries.remove(&turn)?, self.watch.add());
            self.watch.remove(turn);
            self.entries.insert(last, entry);
            self.turns.insert((partition, topic.id, topic.name.clone()), last);
        }
        Some((topic, partition))
    }

    /// Stores the positions that `request` names, makes their partitions due, and calls `then` for each.
    fn set(&mut self, request: &FetchRequest, mut then: impl FnMut(&mut Entry)) {
        for topic in &request.topics {
            // A copy, because a slice would keep the whole request in memory.
            let name = TopicName { name: ByteString::from(&*topic.topic), id: topic.topic_id };
            for asked in &topic.partitions {
                let key = (asked.partition, name.id, name.name.clone());
                let turn = *self.turns.entry(key).or_insert_with(|| self.watch.add());
                self.watch.set_due(turn);
                let new = || Entry { topic: name.clone(), asked: asked.clone(), sent: None };
                then(self.entries.entry(turn).and_modify(|entry| entry.asked = asked.clone()).or_insert_with(new));
            }
        }
    }
}

fn has_records(answer: &FetchablePartitionResponse) -> bool {
    answer.records.as_ref().is_some_and(|records| !records.is_empty())
}
