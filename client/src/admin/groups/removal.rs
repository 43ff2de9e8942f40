//! Removes a part of a consumer group: members, or its offsets in a topic.

use flowstone_protocol::pb;
use futures::future::BoxFuture;

use super::{GroupDescription, GroupMember};
use crate::admin::Admin;
use crate::error::{Error, ErrorCode, Result};

impl GroupDescription {
    /// Returns the member whose member id or instance id is `id`.
    ///
    /// # Errors
    /// `UNKNOWN_MEMBER` if there is none.
    pub fn member(&self, id: &str) -> Result<&GroupMember> {
        let found = self.members.iter().find(|it| !id.is_empty() && (it.member_id == id || it.instance_id == id));
        found.ok_or_else(|| {
            let what = format!("group `{}` has no member `{id}`; give a member id or an instance id", self.group);
            Error::new(ErrorCode::UnknownMember, what)
        })
    }
}

impl Admin {
    /// Removes members from a consumer group at once, as if their sessions had timed out. Use it for a member that
    /// is dead but has not left, as a static one never does. A member that still runs joins again, and may repeat
    /// records that it has not committed. Ids that no member has are ignored.
    ///
    /// # Errors
    /// `TIMED_OUT` if the group has no coordinator.
    pub async fn remove_members(&self, group: &str, member_ids: &[String]) -> Result<()> {
        self.remove_members_boxed(group, member_ids).await
    }

    #[inline(never)]
    fn remove_members_boxed<'a>(&'a self, group: &'a str, member_ids: &'a [String]) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let request = pb::RemoveMembersRequest { group: group.to_owned(), member_ids: member_ids.to_vec() };
            self.coordinator_of(group).call(&request).await.map(drop)
        })
    }

    /// Removes a consumer group's committed offsets in `topic`. The group may have members that read other topics.
    ///
    /// # Errors
    /// `UNKNOWN_GROUP`, `UNKNOWN_TOPIC`; `GROUP_NOT_EMPTY` if a member subscribes to the topic.
    pub async fn delete_offsets(&self, group: &str, topic: &str) -> Result<()> {
        self.delete_offsets_boxed(group, topic).await
    }

    #[inline(never)]
    fn delete_offsets_boxed<'a>(&'a self, group: &'a str, topic: &'a str) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let known = self.cluster.ask_for_topic(topic).await?;
            let partitions = pb::TopicPartitions {
                topic_id: known.id.clone(),
                partitions: (0..known.partition_count()).collect(),
                ..pb::TopicPartitions::default()
            };
            let request = pb::DeleteOffsetsRequest { group: group.to_owned(), partitions: vec![partitions] };
            let answer = self.coordinator_of(group).call(&request).await?;
            answer.errors.into_iter().find_map(|it| it.error).map_or(Ok(()), |detail| Err(Error::from_detail(&detail)))
        })
    }
}
