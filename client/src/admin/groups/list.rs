//! Lists the consumer groups of all coordinators, with their lag.

use std::collections::BTreeMap;

use flowstone_protocol::pb;
use futures::StreamExt;
use futures::future::BoxFuture;
use serde::Serialize;

use super::{CommittedOffset, GroupState, committed, state};
use crate::admin::Admin;
use crate::admin::survey::coverage::{Coverage, GROUPS};
use crate::admin::survey::{Gathered, missing};
use crate::error::Result;

/// A consumer group in the result of [`Admin::list_groups`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct GroupSummary {
    /// Name of the group.
    pub group: String,
    /// State of the group.
    pub state: GroupState,
    /// Number of members of the group.
    pub members: i32,
    /// The group's epoch, which grows whenever the group's members, topics or partitions change.
    pub group_epoch: i32,
    /// Name of the strategy that assigns partitions to members.
    pub assignor: String,
    /// Number of unread records in all of `topics`. `None` if there is no such topic, or if the lag of one is unknown.
    pub lag: Option<u64>,
    /// Largest [`TopicLag::lag_seconds`] of `topics`. `None` if there is no such topic, or if that of one is unknown.
    pub lag_seconds: Option<u64>,
    /// Topics that the group reads and that this user may describe, sorted by name.
    pub topics: Vec<TopicLag>,
    /// The group's committed offsets in the topic that was given to [`Admin::survey_groups`]; otherwise empty.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub offsets: Vec<CommittedOffset>,
}

/// How far a consumer group is behind in one topic. The group's coordinator computes this every few seconds. The values
/// are `None` until it has done so, and while it cannot reach the leader of a partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct TopicLag {
    /// Name of the topic.
    pub topic: String,
    /// Number of unread records.
    pub lag: Option<u64>,
    /// Largest [`PartitionLag::lag_seconds`](super::PartitionLag::lag_seconds) of the topic's partitions.
    pub lag_seconds: Option<u64>,
}

impl Admin {
    /// Returns all consumer groups, sorted by name.
    ///
    /// # Errors
    /// `TIMED_OUT` if a coordinator does not answer; `NO_LEADER` if one does not load its groups in time.
    pub async fn list_groups(&self) -> Result<Vec<GroupSummary>> {
        self.list_groups_boxed().await
    }

    #[inline(never)]
    fn list_groups_boxed(&self) -> BoxFuture<'_, Result<Vec<GroupSummary>>> {
        Box::pin(async move {
            let request = pb::ListGroupsRequest { with_lag: true, topic: String::new() };
            Ok(summaries(self.ask_until_covered(GROUPS, &request, |answer| answer.coverage.as_ref()).await?))
        })
    }

    /// Like [`list_groups`](Self::list_groups), but asks each broker only once, and returns the groups of those that
    /// answer within 3 s. With a `topic`, returns only the groups that read it, each with its
    /// [offsets](GroupSummary::offsets) there.
    ///
    /// # Errors
    /// The error of a broker, if none has answered.
    pub async fn survey_groups(&self, topic: Option<&str>) -> Result<Gathered<GroupSummary>> {
        self.survey_groups_boxed(topic).await
    }

    #[inline(never)]
    fn survey_groups_boxed<'a>(&'a self, topic: Option<&'a str>) -> BoxFuture<'a, Result<Gathered<GroupSummary>>> {
        Box::pin(async move {
            let request = pb::ListGroupsRequest { with_lag: true, topic: topic.unwrap_or_default().to_owned() };
            let mut calls = self.ask_each_broker(&request).await?;
            let (mut answers, mut failed) = (Vec::new(), Vec::new());
            let mut coverage = Coverage::default();
            // A broker that is down need not be awaited once the others coordinate its groups.
            while !coverage.is_complete()
                && let Some((broker, answer)) = calls.next().await
            {
                match answer {
                    Ok(answer) => {
                        if let Some(listed) = &answer.coverage {
                            coverage.add(listed);
                        }
                        answers.push(answer);
                    }
                    Err(error) => failed.push((broker, error)),
                }
            }
            let mut missing = missing("the groups", failed, !answers.is_empty())?;
            if coverage.is_complete() || (coverage.partitions == 0 && !answers.is_empty()) {
                missing.clear();
            } else if coverage.partitions > 0 {
                missing.insert(0, coverage.gap(GROUPS));
            }
            Ok(Gathered { items: summaries(answers), missing })
        })
    }
}

/// Returns the groups in `answers`, sorted by name. Two brokers may list a group while its coordinator moves.
fn summaries(answers: Vec<pb::ListGroupsResponse>) -> Vec<GroupSummary> {
    let listings = answers.into_iter().flat_map(|answer| answer.groups);
    let by_name: BTreeMap<_, _> = listings.map(|listing| (listing.group.clone(), summary(listing))).collect();
    by_name.into_values().collect()
}

fn summary(listing: pb::GroupListing) -> GroupSummary {
    let state = state(listing.state());
    let topic =
        |it: pb::TopicLag| TopicLag { topic: it.topic, lag: it.records, lag_seconds: it.age_ms.map(|ms| ms / 1_000) };
    let topics: Vec<TopicLag> = listing.topics.into_iter().map(topic).collect();
    let total = |of: fn(&TopicLag) -> Option<u64>, combine: fn(u64, u64) -> u64| {
        topics.iter().map(of).reduce(|a, b| Some(combine(a?, b?))).flatten()
    };
    GroupSummary {
        group: listing.group,
        state,
        members: listing.members,
        group_epoch: listing.group_epoch,
        assignor: listing.assignor,
        lag: total(|topic| topic.lag, u64::saturating_add),
        lag_seconds: total(|topic| topic.lag_seconds, u64::max),
        offsets: listing.offsets.into_iter().filter(|offset| offset.offset >= 0).map(committed).collect(),
        topics,
    }
}
