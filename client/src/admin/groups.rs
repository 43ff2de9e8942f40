//! Administration of consumer groups: members, committed offsets and lag.

mod lag;
mod list;
mod progress;
mod removal;
mod reset;
mod seek;
mod shift;

use flowstone_protocol::pb;
use flowstone_protocol::pb::CoordinatorKind;
use futures::future::BoxFuture;
use serde::Serialize;

use super::Admin;
use crate::cluster::coordinator::Coordinator;
use crate::error::{Error, ErrorCode, Result};
use crate::offsets::{Position, check_range, known_partition};

pub use lag::PartitionLag;
pub use list::{GroupSummary, TopicLag};
pub use reset::{Boundary, OffsetChange, ResetTo};
pub use seek::{SeekPlan, SeekTo};

/// State of a consumer group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum GroupState {
    /// The group has no members. Its committed offsets are kept for a limited time.
    Empty,
    /// Every member of the group reads its assigned partitions.
    Stable,
    /// Partitions are moving between members of the group.
    Rebalancing,
}

/// Full description of a consumer group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct GroupDescription {
    /// Name of the group.
    pub group: String,
    /// State of the group.
    pub state: GroupState,
    /// The group's epoch, which grows whenever the group's members, topics or partitions change.
    pub group_epoch: i32,
    /// Name of the strategy that assigns partitions to members.
    pub assignor: String,
    /// Id of the broker that coordinates the group.
    pub coordinator: i32,
    /// The group's members, sorted by id.
    pub members: Vec<GroupMember>,
    /// The group's committed offsets, sorted by topic and partition.
    pub offsets: Vec<CommittedOffset>,
    /// The group's offsets in deleted topics that can still come back, by the names that those had.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub offsets_in_deleted_topics: Vec<CommittedOffset>,
    /// Member id of the group leader, which assigns the partitions. Empty if the coordinator assigns them. Only groups
    /// of Kafka clients have a leader.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub leader: String,
}

/// A member of a consumer group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct GroupMember {
    /// Id of the member.
    pub member_id: String,
    /// Instance id of the member; empty if it has none.
    pub instance_id: String,
    /// Client id that the member sent.
    pub client_id: String,
    /// Address from which the member connects.
    pub host: String,
    /// Rack of the member; empty if not set.
    pub rack: String,
    /// Epoch of the member.
    pub member_epoch: i32,
    /// Names of the topics to which the member subscribed by name.
    pub topics: Vec<String>,
    /// Pattern of topic names to which the member subscribed; empty if there is none.
    pub topic_pattern: String,
    /// Partitions that the member reads now, sorted by topic and partition.
    pub owned: Vec<MemberPartition>,
    /// Partitions that the member should read once the group has rebalanced.
    pub target: Vec<MemberPartition>,
    /// Tasks of other members whose state this member copies; only with the assignor `tasks`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub standby_tasks: Vec<i32>,
    /// Group protocol of the member: Kafka's `classic` or `consumer`, or `flowstone` for this client's. Empty unless
    /// classic members share the group with others.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub protocol: String,
}

/// A partition that is assigned to a group member or written in a transaction.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[non_exhaustive]
pub struct MemberPartition {
    /// Topic of the partition.
    pub topic: String,
    /// Number of the partition.
    pub partition: i32,
}

/// A committed offset of a consumer group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct CommittedOffset {
    /// Topic of the partition.
    pub topic: String,
    /// Number of the partition.
    pub partition: i32,
    /// Committed offset: the next offset to read.
    pub offset: i64,
    /// Metadata that the member committed with the offset.
    pub metadata: String,
    /// Time of the commit, in milliseconds since 1970.
    pub committed_at: i64,
}

impl GroupDescription {
    /// Returns whether members of the group subscribe to this topic. Returns true for a group without members, because
    /// its subscription is not known.
    pub fn subscribes_to(&self, topic: &str) -> bool {
        // A topic that matches a member's pattern is recognized by the partitions that members have. There may be no
        // such partitions yet while the group assigns them.
        let is_read = |member: &GroupMember| {
            member.topics.iter().any(|name| name == topic)
                || member.owned.iter().chain(&member.target).any(|partition| partition.topic == topic)
        };
        self.state != GroupState::Stable || self.members.is_empty() || self.members.iter().any(is_read)
    }
}

impl Admin {
    /// Returns a consumer group with its members and offsets.
    ///
    /// # Errors
    /// `UNKNOWN_GROUP` if the group does not exist.
    pub async fn describe_group(&self, group: &str) -> Result<GroupDescription> {
        self.describe_group_boxed(group).await
    }

    #[inline(never)]
    fn describe_group_boxed<'a>(&'a self, group: &'a str) -> BoxFuture<'a, Result<GroupDescription>> {
        Box::pin(async move {
            let answer = self.coordinator_of(group).call(&pb::DescribeGroupRequest { group: group.to_owned() }).await?;
            let state = state(answer.state());
            let mut members: Vec<_> = answer.members.into_iter().map(member).collect();
            members.sort_by(|a, b| a.member_id.cmp(&b.member_id));
            Ok(GroupDescription {
                group: answer.group,
                state,
                group_epoch: answer.group_epoch,
                assignor: answer.assignor,
                coordinator: answer.coordinator.map_or(-1, |broker| broker.broker_id),
                members,
                offsets: sorted_offsets(answer.offsets),
                offsets_in_deleted_topics: sorted_offsets(answer.offsets_in_deleted_topics),
                leader: answer.leader,
            })
        })
    }

    /// Sets the committed offsets of a consumer group that has no members. Each entry of `positions` gives a partition
    /// and the next offset to read from it. With `dry_run`, the call changes nothing, but returns the same errors.
    ///
    /// # Errors
    /// `GROUP_NOT_EMPTY` if the group has members: stop them first; `UNKNOWN_TOPIC`, `UNKNOWN_PARTITION`,
    /// `OFFSET_OUT_OF_RANGE`.
    pub async fn reset_offsets(&self, group: &str, positions: &[Position], dry_run: bool) -> Result<()> {
        self.reset_offsets_boxed(group, positions, dry_run).await
    }

    #[inline(never)]
    fn reset_offsets_boxed<'a>(
        &'a self,
        group: &'a str,
        positions: &'a [Position],
        dry_run: bool,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            check_range(&self.cluster, positions).await?;
            let mut offsets = Vec::new();
            for position in positions {
                let topic = self.cluster.topic(&position.topic).await?;
                known_partition(&topic, position.partition)?;
                offsets.push(pb::CommitOffset {
                    topic_id: topic.id.clone(),
                    partition: position.partition,
                    offset: position.offset,
                    leader_epoch: -1,
                    metadata: String::new(),
                });
            }
            let request = pb::ResetOffsetsRequest { group: group.to_owned(), offsets, dry_run };
            let answer = self.coordinator_of(group).call(&request).await?;
            match answer.errors.into_iter().find_map(|failed| failed.error) {
                Some(detail) => Err(Error::from_detail(&detail)),
                None => Ok(()),
            }
        })
    }

    /// Deletes a consumer group that has no members, with its committed offsets.
    ///
    /// # Errors
    /// `UNKNOWN_GROUP`; `GROUP_NOT_EMPTY` if the group has members: stop them first.
    pub async fn delete_group(&self, group: &str) -> Result<()> {
        self.delete_group_boxed(group).await
    }

    #[inline(never)]
    fn delete_group_boxed<'a>(&'a self, group: &'a str) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let mut retried = false;
            let request = pb::DeleteGroupRequest { group: group.to_owned() };
            match self.coordinator_of(group).call_once(&request, &mut retried).await {
                // The first attempt deleted the group, but its answer was lost.
                Err(error) if retried && error.code() == ErrorCode::UnknownGroup => Ok(()),
                deleted => deleted.map(drop),
            }
        })
    }

    fn coordinator_of(&self, group: &str) -> Coordinator {
        Coordinator::new(self.cluster.clone(), CoordinatorKind::Group, group)
    }
}

fn state(state: pb::GroupState) -> GroupState {
    match state {
        pb::GroupState::Stable => GroupState::Stable,
        pb::GroupState::Rebalancing => GroupState::Rebalancing,
        pb::GroupState::Empty | pb::GroupState::Unspecified => GroupState::Empty,
    }
}

fn member(member: pb::GroupMember) -> GroupMember {
    let subscription = member.subscription.unwrap_or_default();
    GroupMember {
        member_id: member.member_id,
        instance_id: member.instance_id,
        client_id: member.client_id,
        host: member.host,
        rack: member.rack,
        member_epoch: member.member_epoch,
        topics: subscription.topics,
        topic_pattern: subscription.topic_pattern,
        owned: partitions(member.owned),
        target: partitions(member.target),
        standby_tasks: member.standby_tasks,
        protocol: member.protocol,
    }
}

pub(super) fn partitions(topics: Vec<pb::TopicPartitions>) -> Vec<MemberPartition> {
    let mut all: Vec<_> = topics
        .into_iter()
        .flat_map(|pb::TopicPartitions { topic, partitions, .. }| {
            partitions.into_iter().map(move |partition| MemberPartition { topic: topic.clone(), partition })
        })
        .collect();
    all.sort();
    all
}

fn sorted_offsets(offsets: Vec<pb::CommittedOffset>) -> Vec<CommittedOffset> {
    let mut offsets: Vec<_> = offsets.into_iter().filter(|offset| offset.offset >= 0).map(committed).collect();
    offsets.sort_by(|a, b| (&a.topic, a.partition).cmp(&(&b.topic, b.partition)));
    offsets
}

fn committed(offset: pb::CommittedOffset) -> CommittedOffset {
    CommittedOffset {
        topic: offset.topic,
        partition: offset.partition,
        offset: offset.offset,
        metadata: offset.metadata,
        committed_at: offset.committed_at,
    }
}
