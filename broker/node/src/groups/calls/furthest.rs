//! Finds the group that has read furthest in a partition, for the recovery or the restore of that partition.

use std::time::Duration;

use flowstone_coordination::groups::state::GroupTable;
use flowstone_coordination::internal_topics::InternalTopic;
use flowstone_coordination::metadata::emptied::Reached;
use flowstone_protocol::peer::{FurthestGroupRequest, FurthestGroupResponse};
use flowstone_protocol::{BrokerId, Error, ErrorCode, TopicPartition};
use futures::future::join_all;

use super::{caught_up, read};
use crate::access::Caller;
use crate::cluster::broker_calls::{FurthestGroup, Running, Runs, send};
use crate::coordinator_routing::elected_here;
use crate::node::Node;
use crate::partitions::open::LocalReplica;

/// Timeout for asking a broker about its groups.
const ANSWER_MAX: Duration = Duration::from_secs(10);

/// Asks each running broker which of its groups has come furthest in `tp`. Leaves out the brokers that do not answer.
pub async fn furthest_groups(node: &Node, tp: TopicPartition) -> Vec<FurthestGroupResponse> {
    let alive: Vec<BrokerId> =
        node.table.with(|table| table.brokers().filter(|broker| !broker.fenced).map(|broker| broker.id).collect());
    let questions: Vec<_> = alive.into_iter().map(|broker| ask(node, broker, tp)).collect();
    join_all(questions).await.into_iter().flatten().collect()
}

async fn ask(node: &Node, broker: BrokerId, tp: TopicPartition) -> Result<FurthestGroupResponse, Error> {
    let topic_id = tp.topic.to_bytes().to_vec().into();
    let call = FurthestGroup(FurthestGroupRequest { topic_id, partition: tp.partition.get() });
    if broker == node.id {
        return node.run(&Caller::broker(broker), call).await;
    }
    send(&node.control.peers, broker, &call, ANSWER_MAX).await
}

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
