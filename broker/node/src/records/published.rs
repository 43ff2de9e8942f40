//! Answers lookups of start and end offsets from what the leaders have published, without a message to their shards.
//! Monitors ask for thousands of partitions in each request.

use flowstone_protocol::{LeaderEpoch, TopicId, TopicPartition};
use flowstone_replication::{FoundOffset, OffsetQuery};

use super::offsets::partition;
use crate::access::{Caller, Operation, Resource};
use crate::node::Node;
use crate::routing::local_replica;

/// Looks up published offsets for one request. Checks the caller's permission once for consecutive partitions of a topic.
#[derive(Debug)]
pub struct PublishedOffsets<'a> {
    node: &'a Node,
    caller: &'a Caller,
    /// The last topic that the caller was allowed to describe.
    permitted: Option<TopicId>,
}

impl<'a> PublishedOffsets<'a> {
    pub fn new(node: &'a Node, caller: &'a Caller) -> Self {
        Self { node, caller, permitted: None }
    }

    /// Returns what [`look_up_at_leader`](super::offsets::look_up_at_leader) would find with these arguments. Returns
    /// `None` if that function is needed: to ask the shard, to confirm the leadership, or to explain a refusal.
    pub fn find(
        &mut self,
        tp: TopicPartition,
        leader_epoch: Option<LeaderEpoch>,
        query: OffsetQuery,
        committed: bool,
    ) -> Option<FoundOffset> {
        let offsets = self.node.replicas.with_open(tp, |partition| partition.replica.leader_offsets())??;
        let found = match query {
            _ if leader_epoch.is_some_and(|known| known != offsets.leader_epoch) => return None,
            OffsetQuery::End if !offsets.is_only_voter => return None,
            OffsetQuery::End if committed => FoundOffset { offset: offsets.last_stable_offset, ..offsets.find(query)? },
            _ => offsets.find(query)?,
        };
        if self.permitted != Some(tp.topic) {
            self.permit(tp)?;
        }
        Some(found)
    }

    fn permit(&mut self, tp: TopicPartition) -> Option<()> {
        // A refusal is left to the full lookup, so that the audit log gets it only once.
        let open = local_replica(self.node, tp).ok()?;
        self.caller.may(Operation::Describe, Resource::Topic(&open.topic)).then_some(())?;
        partition(self.node, self.caller, tp).ok()?;
        self.permitted = Some(tp.topic);
        Some(())
    }
}
