//! A connection's fetch session (KIP-227). The broker remembers the partitions, so a request names only those that have
//! moved, and an answer only those with news. Idle partitions then cost the source next to nothing.

use std::collections::BTreeMap;
use std::sync::Arc;

use flowstone_kafka::messages::{FetchRequest, ForgottenTopic};
use flowstone_protocol::{LeaderEpoch, Offset, PartitionId, TopicId};
use uuid::Uuid;

use super::answers::{FetchFrom, Fetched, Partition};

/// The id with which a broker says that it keeps no session.
const NO_SESSION: i32 = 0;
/// The epoch of a request that names all partitions. It replaces the session whose id it has.
const OPENING: i32 = 0;

/// What the broker knows of this connection's fetches.
#[derive(Debug, Default)]
pub(super) struct Session {
    id: i32,
    /// The epoch of the next request.
    epoch: i32,
    partitions: BTreeMap<(TopicId, PartitionId), Known>,
}

#[derive(Debug)]
struct Known {
    topic: Arc<str>,
    /// The offset, the leader's epoch and the limit of the last request; `None` before the first.
    asked: Option<(Offset, LeaderEpoch, usize)>,
    is_wanted: bool,
    /// The log start, the last stable offset and the high watermark that the broker told last; `None` after an error.
    told: Option<[Offset; 3]>,
}

impl Session {
    /// Returns the request that makes `asked` the session's partitions. `full` builds one for the partitions that it names.
    pub(super) fn request(
        &mut self,
        asked: &[FetchFrom<'_>],
        full: impl FnOnce(&[FetchFrom<'_>]) -> FetchRequest,
    ) -> FetchRequest {
        if self.epoch == OPENING {
            self.partitions.clear();
        }
        self.partitions.values_mut().for_each(|known| known.is_wanted = false);
        let mut moved = Vec::new();
        for from in asked {
            let new = || Known { topic: from.partition.topic.clone(), asked: None, is_wanted: true, told: None };
            let known = self.partitions.entry(key(from.partition)).or_insert_with(new);
            known.is_wanted = true;
            let place = (from.offset, from.partition.leader_epoch, from.bytes_max);
            if known.asked.replace(place) != Some(place) {
                moved.push(*from);
            }
        }

        let unwanted = self.partitions.extract_if(.., |_, known| !known.is_wanted);
        let forgotten = unwanted.map(|((id, index), known)| ForgottenTopic {
            topic: (*known.topic).into(),
            topic_id: Uuid::from_u128(id.get()),
            partitions: vec![index.get()],
        });
        let forgotten_topics_data = forgotten.collect();
        FetchRequest { session_id: self.id, session_epoch: self.epoch, forgotten_topics_data, ..full(&moved) }
    }

    /// Takes the session's id in an answer without an error.
    pub(super) fn answered(&mut self, id: i32) {
        self.id = id;
        self.epoch = if id == NO_SESSION { OPENING } else { self.epoch.checked_add(1).unwrap_or(1) };
    }

    /// Returns whether the next request builds on the earlier ones.
    pub(super) fn is_open(&self) -> bool {
        self.epoch != OPENING
    }

    /// Makes the next request name all partitions.
    pub(super) fn start_over(&mut self) {
        self.epoch = OPENING;
    }

    /// Notes what an answer has for a partition; `None` for an error.
    pub(super) fn note(&mut self, partition: &Partition, fetched: Option<&Fetched>) {
        if let Some(known) = self.partitions.get_mut(&key(partition)) {
            known.told = fetched.map(|fetched| [fetched.log_start, fetched.last_stable, fetched.high_watermark]);
        }
    }

    /// Returns what it means that an answer leaves a partition out: no records, and the offsets of the last answer.
    pub(super) fn unchanged(&self, partition: &Partition) -> Option<Fetched> {
        let known = self.partitions.get(&key(partition)).filter(|_| self.is_open())?;
        let [log_start, last_stable, high_watermark] = known.told?;
        Some(Fetched { log_start, last_stable, high_watermark, aborted: Vec::new(), records: Default::default() })
    }
}

fn key(partition: &Partition) -> (TopicId, PartitionId) {
    (partition.topic_id, partition.index)
}
