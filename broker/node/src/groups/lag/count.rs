//! Asks a partition's leader how many records a consumer group has not read, and when the first of them was written.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_protocol::{BrokerId, Offset, Timestamp, TopicPartition, pb};
use flowstone_replication::{OffsetQuery, Reply};
use tokio::sync::oneshot;

use crate::cluster::broker_calls::{ListOffsets, send};
use crate::node::Node;
use crate::partitions::open::OpenPartition;
use crate::records::first_batch::first_timestamp;

/// Maximum number of (consumer group, partition) pairs whose unread records are counted in one call to another broker.
const COUNTS_PER_CALL: usize = 500;
/// The same for a call that also asks for timestamps, each of which may need a read from the disk.
const TIMESTAMPS_PER_CALL: usize = 100;
/// Timeout of a request that asks another broker to count a consumer group's unread records.
const COUNT_MAX: Duration = Duration::from_secs(10);

/// The lag of a consumer group in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Counted {
    /// End offset of the partition at the time of the count.
    end: Offset,
    /// Offset at which the count began: the group's next offset, or the log start if that is later.
    start: Offset,
    /// Number of records that the group had not read.
    pub(super) records: u64,
    /// Timestamp of the first unread batch; `None` if there is none, or if it is unknown.
    pub(super) first_timestamp: Option<Timestamp>,
    /// Whether the batch of `first_timestamp` has been deleted, so that the next count must look for another.
    is_outdated: bool,
}

impl Counted {
    /// Returns the lag of a group that has read up to `end`.
    pub(super) fn nothing(end: Offset) -> Self {
        Self { end, start: end, records: 0, first_timestamp: None, is_outdated: false }
    }

    /// Returns whether this count holds for a partition that ends at `end`.
    pub(super) fn is_current(self, end: Offset) -> bool {
        self.end == end && !self.is_outdated
    }
}

/// A partition in which a consumer group's lag must be recomputed, with the next offset that the group will read.
pub(super) struct Uncounted {
    /// Index of the `LagEntry` to update. A `LagEntry` holds one consumer group's lag in one partition. The entries of
    /// all `__consumer_offsets` partitions are numbered as one list.
    pub(super) at: usize,
    pub(super) tp: TopicPartition,
    pub(super) from: Offset,
    /// End of the partition, as far as this broker knows.
    pub(super) end: Offset,
    /// The previous count from the same offset.
    pub(super) before: Option<Counted>,
}

impl Uncounted {
    /// Returns the previous count if its timestamp can be used again. Looking one up reads a batch, and a stopped group
    /// would cause that read at every count.
    fn reusable(&self) -> Option<Counted> {
        self.before.filter(|before| before.first_timestamp.is_some() && !before.is_outdated)
    }

    /// Returns the result of counting `records` from `start`. `found` is the timestamp, if it was looked up.
    fn counted(&self, start: Offset, records: u64, found: Option<Timestamp>) -> Counted {
        let reused = self.reusable().filter(|_| records > 0);
        Counted {
            end: self.end,
            start,
            records,
            first_timestamp: reused.map_or(found, |before| before.first_timestamp),
            is_outdated: reused.is_some_and(|before| before.start != start),
        }
    }
}

/// Counts a consumer group's unread records in a partition that this broker leads. Returns the index of the `LagEntry`
/// to update, and the count (`None` if counting failed).
pub(super) async fn count_here(
    node: Arc<Node>,
    partition: Arc<OpenPartition>,
    place: Uncounted,
) -> (usize, Option<Counted>) {
    let (sender, receiver) = oneshot::channel();
    partition.replica.list_offset(OffsetQuery::RecordsFrom(place.from), Reply::from(sender));
    let found = receiver.await.ok().and_then(Result::ok).flatten();
    let Some((start, records)) = found.and_then(|found| Some((found.offset, found.records?))) else {
        return (place.at, None);
    };
    let timestamp = match records > 0 && place.reusable().is_none() {
        true => first_timestamp(&node, &partition, start).await,
        false => None,
    };
    (place.at, Some(place.counted(start, records, timestamp)))
}

/// Asks another broker to count the unread records of each (consumer group, partition) pair in `places`. Returns for
/// each pair the index of the `LagEntry` to update, and the count (`None` if counting failed).
pub(super) async fn count_at(
    node: Arc<Node>,
    broker: BrokerId,
    places: Vec<Uncounted>,
) -> Vec<(usize, Option<Counted>)> {
    let (undated, dated): (Vec<_>, Vec<_>) = places.into_iter().partition(|place| place.reusable().is_none());
    let mut counts: Vec<_> = dated.iter().chain(&undated).map(|place| (place.at, None)).collect();
    let calls: Vec<&[Uncounted]> = dated.chunks(COUNTS_PER_CALL).chain(undated.chunks(TIMESTAMPS_PER_CALL)).collect();
    let mut done = 0;
    for places in calls {
        let queries = places.iter().map(|place| query(place.tp, place.from.get())).collect();
        let with_first_timestamps = done >= dated.len();
        let request = pb::ListOffsetsRequest { queries, with_first_timestamps, ..Default::default() };
        let answer = match send(&node.control.peers, broker, &ListOffsets(request), COUNT_MAX).await {
            Ok(answer) => answer,
            Err(error) => {
                tracing::debug!(%broker, %error, "cannot get record counts from a broker; omitting their lag");
                break;
            }
        };
        for ((place, answer), (_, counted)) in places.iter().zip(answer.answers).zip(&mut counts[done..]) {
            let timestamp = (answer.timestamp >= 0).then(|| Timestamp::new(answer.timestamp));
            *counted =
                answer.error.is_none().then(|| place.counted(Offset::new(answer.offset), answer.records, timestamp));
        }
        done += places.len();
    }
    counts
}

pub(in crate::groups) fn query(tp: TopicPartition, from: i64) -> pb::OffsetQuery {
    pb::OffsetQuery {
        topic_id: Bytes::copy_from_slice(&tp.topic.to_bytes()),
        partition: tp.partition.get(),
        at: Some(pb::offset_query::At::RecordsFrom(from)),
    }
}

#[cfg(test)]
mod tests {
    use flowstone_protocol::{PartitionId, TopicId};

    use super::*;

    #[test]
    fn timestamp_is_reused_until_its_batch_is_deleted() {
        let (tp, end) = (TopicPartition::new(TopicId::new(1), PartitionId::new(0)), Offset::new(9));
        let place = |before| Uncounted { at: 0, tp, from: Offset::ZERO, end, before };
        let first = place(None).counted(Offset::ZERO, 9, Some(Timestamp::new(100)));
        let again = place(Some(first)).counted(Offset::ZERO, 9, None);
        assert_eq!((again, again.is_current(end)), (first, true));
        let trimmed = place(Some(again)).counted(Offset::new(5), 4, None);
        assert!(!trimmed.is_current(end) && place(Some(trimmed)).reusable().is_none());
        let renewed = place(Some(trimmed)).counted(Offset::new(5), 4, Some(Timestamp::new(200)));
        assert_eq!((renewed.first_timestamp, renewed.is_current(end)), (Some(Timestamp::new(200)), true));
    }
}
