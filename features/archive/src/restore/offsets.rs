//! Brings the groups' committed offsets from a backup to their coordinators in the restored cluster.

use std::collections::BTreeMap;

use bytes::Bytes;
use flowstone_coordination::groups::commands::{GroupCommand, NewOffset};
use flowstone_coordination::groups::state::CommittedOffset;
use flowstone_coordination::internal_topics::InternalTopic;
use flowstone_coordination::metadata::commands::{MetadataCommand, MetadataReply};
use flowstone_coordination::metadata::table::{MetadataTable, Topic};
use flowstone_protocol::{Error, ErrorCode, LeaderEpoch, Offset, PartitionId, TopicId, TopicPartition, pb};
use prost::Message;

use super::Restorer;
use crate::backup::{Loaded, SavedCut};

/// Size at which a request to a coordinator is full.
const REQUEST_BYTES: usize = 1 << 20;
/// Maximum number of offsets that the restore of a topic shows.
const SHOWN_MAX: usize = 1_000;

/// Offsets for one partition of `__consumer_offsets`.
#[derive(Clone, PartialEq, Message)]
struct Request {
    #[prost(int32, tag = "1")]
    partition: i32,
    #[prost(message, repeated, tag = "2")]
    offsets: Vec<Row>,
}

#[derive(Clone, PartialEq, Message)]
struct Row {
    #[prost(string, tag = "1")]
    group: String,
    #[prost(bytes = "vec", tag = "2")]
    topic_id: Vec<u8>,
    #[prost(int32, tag = "3")]
    partition: i32,
    #[prost(int64, tag = "4")]
    offset: i64,
    #[prost(int32, tag = "5")]
    leader_epoch: i32,
    #[prost(string, tag = "6")]
    metadata: String,
    #[prost(bool, tag = "7")]
    is_copied: bool,
}

/// Decodes a request of [`Controller::restore_offsets`](super::Controller::restore_offsets). Returns the partition of
/// `__consumer_offsets`, and the command for its leader.
///
/// # Errors
/// `INVALID_REQUEST` if the request is malformed.
pub fn group_command(request: Bytes) -> Result<(PartitionId, GroupCommand), Error> {
    let malformed = || Error::new(ErrorCode::InvalidRequest, "the request to restore groups' offsets is malformed");
    let request = Request::decode(request).map_err(|_| malformed())?;
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for Row { group, topic_id, partition, offset, leader_epoch, metadata, is_copied } in request.offsets {
        let tp =
            TopicPartition::new(TopicId::from_slice(&topic_id).ok_or_else(malformed)?, PartitionId::new(partition));
        let offset = NewOffset { offset: Offset::new(offset), leader_epoch: LeaderEpoch::new(leader_epoch), metadata };
        groups.entry(group.into()).or_default().push((tp, offset, is_copied));
    }
    Ok((PartitionId::new(request.partition), GroupCommand::Restore(groups.into_iter().collect())))
}

/// Returns the topic of the backup that an offset belongs to; `None` if that topic is not restored. `only` is the one
/// topic that is, unless all are.
fn restored_topic(loaded: &Loaded, tp: TopicPartition, only: Option<TopicId>) -> Option<&Topic> {
    let topic = loaded.table.topic(tp.topic).filter(|topic| only.is_none_or(|only| only == topic.id));
    topic.map(|topic| &**topic).filter(|it| !it.internal && it.partition(tp.partition).is_some())
}

/// Returns the number of groups that have offsets in the topic `only`, or in any topic.
pub(super) fn restored_groups(loaded: &Loaded, only: Option<TopicId>) -> usize {
    let is_restored = |tp: TopicPartition| restored_topic(loaded, tp, only).is_some();
    loaded.groups.iter().filter(|it| it.offsets.iter().any(|(tp, _)| is_restored(*tp))).count()
}

/// Returns the first offsets at which groups continue in `topic`.
pub(super) fn shown(loaded: &Loaded, topic: TopicId) -> Vec<pb::BackedUpOffset> {
    let all = loaded.groups.iter().flat_map(|group| group.offsets.iter().map(move |(tp, at)| (group, *tp, at)));
    let of_topic = all.filter(|(_, tp, _)| restored_topic(loaded, *tp, Some(topic)).is_some());
    let shown = of_topic.take(SHOWN_MAX).map(|(group, tp, committed)| pb::BackedUpOffset {
        group: group.group.clone(),
        partition: tp.partition.get(),
        offset: clamped(committed, loaded.cuts.get(&tp)).0.get(),
    });
    shown.collect()
}

/// Returns the offset and epoch at which a group continues. An offset beyond the restored end would skip new records.
fn clamped(committed: &CommittedOffset, cut: Option<&SavedCut>) -> (Offset, LeaderEpoch) {
    let end = cut.map_or(Offset::ZERO, |cut| cut.end);
    // Only a log that has the old records knows their epochs.
    let keeps_epoch = committed.offset <= end && cut.is_some_and(|cut| cut.checkpoint.is_some());
    (committed.offset.min(end), if keeps_epoch { committed.leader_epoch } else { LeaderEpoch::NONE })
}

/// Returns the requests for a `__consumer_offsets` with `partitions` partitions. `table` has the restored topics.
fn requests(
    loaded: &Loaded,
    only: Option<(TopicId, TopicId)>,
    table: &MetadataTable,
    partitions: usize,
) -> Result<Vec<Request>, Error> {
    let (mut full, mut open) = (Vec::new(), BTreeMap::<PartitionId, (Request, usize)>::new());
    for group in &loaded.groups {
        let coordinator = InternalTopic::partition_of(&group.group, partitions);
        let empty = || (Request { partition: coordinator.get(), offsets: Vec::new() }, 0);
        for (tp, committed) in &group.offsets {
            let Some(old) = restored_topic(loaded, *tp, only.map(|(old, _)| old)) else { continue };
            let unknown = || Error::new(ErrorCode::LeaderNotReady, "a restored topic is not committed yet; try again");
            let topic_id =
                only.map(|(_, new)| new).or_else(|| Some(table.topic_named(&old.name)?.id)).ok_or_else(unknown)?;
            let (offset, epoch) = clamped(committed, loaded.cuts.get(tp));
            let row = Row {
                group: group.group.clone(),
                topic_id: topic_id.to_bytes().to_vec(),
                partition: tp.partition.get(),
                offset: offset.get(),
                leader_epoch: epoch.get(),
                metadata: committed.metadata.to_string(),
                is_copied: committed.is_copied,
            };
            let (request, bytes) = open.entry(coordinator).or_insert_with(empty);
            *bytes += row.encoded_len();
            request.offsets.push(row);
            if *bytes >= REQUEST_BYTES {
                full.extend(open.remove(&coordinator).map(|(request, _)| request));
            }
        }
    }
    full.extend(open.into_values().map(|(request, _)| request));
    Ok(full)
}

impl Restorer {
    /// Gives the groups their offsets, unless they have some. `only` has the old and the new id of the one restored topic;
    /// it is `None` if all topics are restored, under their old names.
    pub(super) async fn restore_offsets(&self, loaded: &Loaded, only: Option<(TopicId, TopicId)>) -> Result<(), Error> {
        if restored_groups(loaded, only.map(|(old, _)| old)) == 0 {
            return Ok(());
        }
        let topic = InternalTopic::Groups;
        let topic_id = self.controller.topic_id(topic.name(), TopicId::new(self.env.random()));
        let ensure = MetadataCommand::EnsureInternalTopic { topic, topic_id, seed: self.env.random() as u64 };
        let MetadataReply::Topic(topic) = self.controller.command(ensure).await? else {
            return Err(Error::new(ErrorCode::Internal, "unexpected reply from the controller; report this bug"));
        };
        let requests = requests(loaded, only, &self.controller.table(), topic.partitions.len())?;
        for (done, request) in requests.iter().enumerate() {
            self.report("restoring the offsets of groups", done, requests.len());
            let tp = TopicPartition::new(topic.id, PartitionId::new(request.partition));
            let request = Bytes::from(request.encode_to_vec());
            self.retried(|| self.controller.restore_offsets(tp, request.clone())).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use flowstone_coordination::metadata::archive::BackupId;
    use flowstone_protocol::{ClusterId, Term, Timestamp};
    use flowstone_storage::Checkpoint;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn offset_beyond_the_restored_end_is_clamped_and_loses_its_epoch() {
        let backup = BackupId { cluster: ClusterId::new(1), number: 1, random: 1 };
        let empty = SavedCut { backup, term: Term::new(3), end: Offset::new(10), checkpoint: None };
        let archived = SavedCut { checkpoint: Some(Arc::new(Checkpoint::creation(Bytes::new()))), ..empty.clone() };
        let rows = [
            (10, Some(&archived), (10, 3)),
            (11, Some(&archived), (10, -1)),
            (-2, Some(&archived), (-2, 3)),
            (4, Some(&empty), (4, -1)),
            (4, None, (0, -1)),
        ];
        for (offset, cut, wanted) in rows {
            let (offset, leader_epoch) = (Offset::new(offset), LeaderEpoch::new(3));
            let (offset, epoch) = clamped(
                &CommittedOffset { offset, leader_epoch, metadata: "".into(), at: Timestamp::NONE, is_copied: false },
                cut,
            );
            assert_eq!((offset.get(), epoch.get()), wanted);
        }
    }

    #[test]
    fn mutated_request_is_decoded_or_refused() {
        let row = |group: &str| Row { group: group.to_owned(), topic_id: vec![7; 16], offset: 5, ..Row::default() };
        let valid = Request { partition: 3, offsets: vec![row("a"), row("b"), row("a")] }.encode_to_vec();
        let decoded = group_command(valid.clone().into()).expect("valid");
        assert!(matches!(decoded, (at, GroupCommand::Restore(groups)) if at.get() == 3 && groups.len() == 2));
        let mut random = StdRng::seed_from_u64(1);
        let refused = (0..2_000).filter(|_| {
            let mut mutated = valid.clone();
            mutated[random.random_range(0..valid.len())] = random.random();
            group_command(mutated.into()).is_err_and(|error| error.code == ErrorCode::InvalidRequest)
        });
        assert!(refused.count() > 100);
    }
}
