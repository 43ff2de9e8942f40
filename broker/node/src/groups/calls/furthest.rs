//! Finds the group that has read furthest in a partition, for the recovery of that partition as an empty log.

use flowstone_coordination::groups::state::GroupTable;
use flowstone_coordination::internal_topics::InternalTopic;
use flowstone_coordination::metadata::emptied::Reached;
use flowstone_protocol::peer::FurthestGroupResponse;
use flowstone_protocol::{Error, ErrorCode, TopicPartition};

use super::{caught_up, read};
use crate::access::Caller;
use crate::cluster::broker_calls::{FurthestGroup, Running, Runs};
use crate::coordinator_routing::elected_here;
use crate::node::Node;
use crate::partitions::open::LocalReplica;

impl Runs<FurthestGroup> for Node {
    fn run<'a>(&'a self, _caller: &'a Caller, FurthestGroup(request): FurthestGroup) -> Running<'a, FurthestGroup> {
        Box::pin(async move {
            let wanted = TopicPartition::from_fields(&request.topic_id, request.partition)
                .ok_or_else(|| Error::new(ErrorCode::InvalidRequest, "the partition is malformed"))?;
            let led: Vec<TopicPartition> = elected_here(self, InternalTopic::Groups).collect();
            let mut reached = Reached::default();
            let mut covered = Vec::new();
            for tp in led {
                let Some(LocalReplica::Open(partition)) = self.replicas.get(tp) else { continue };
                if caught_up(self, &partition).await.is_ok() {
                    read(&partition, |groups| add_offsets(&mut reached, groups, wanted))?;
                    covered.push(tp.partition.get());
                }
            }
            Ok(FurthestGroupResponse { offset: reached.offset.get(), group: reached.witness, covered })
        })
    }
}

/// Leaves the leader epochs out: a client may commit any, and copied ones belong to another cluster.
fn add_offsets(reached: &mut Reached, groups: &GroupTable, tp: TopicPartition) {
    for (name, group) in groups.groups() {
        let pending = group.pending.values().filter_map(|offsets| offsets.get(&tp)).map(|pending| &pending.offset);
        for committed in pending.chain(group.offsets.get(&tp)) {
            reached.raise(committed.offset, || name.to_string());
        }
    }
}
