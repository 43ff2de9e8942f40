//! Chooses a replica in a consumer's rack, so that fetches do not cross racks.

use flowstone_coordination::metadata::change::ReplicaLocation;
use flowstone_coordination::metadata::table::BrokerEntry;
use flowstone_protocol::BrokerId;
use flowstone_replication::Reply;
use tokio::sync::oneshot;

use crate::node::Node;
use crate::partitions::open::OpenPartition;

/// Returns the live brokers in the client's `rack` that the client can reach, without degraded ones. Returns an empty
/// list if this broker is in that rack itself.
pub fn nearer_brokers(node: &Node, rack: &str, is_reachable: impl Fn(&BrokerEntry) -> bool) -> Vec<BrokerId> {
    if rack.is_empty() {
        return Vec::new();
    }
    node.table.with(|table| {
        if table.broker(node.id).is_some_and(|me| me.rack == rack) {
            return Vec::new();
        }
        let nearer = table.brokers().filter(|broker| broker.rack == rack && !broker.fenced && is_reachable(broker));
        nearer.map(|broker| broker.id).filter(|broker| !node.control.verdicts.is_degraded(*broker)).collect()
    })
}

/// Chooses the broker in `brokers` from which a consumer should fetch the partition. The broker's replica must be an
/// in-sync Raft voter, and the most up-to-date such replica wins. Returns `None` if no broker qualifies, or if the
/// local replica is not the leader.
pub(super) async fn preferred_replica(
    node: &Node,
    partition: &OpenPartition,
    brokers: &[BrokerId],
) -> Option<BrokerId> {
    let places: Vec<ReplicaLocation> = node.table.with(|table| {
        let replicas = table.partition(partition.tp)?.replicas();
        Some(replicas.iter().filter(|place| brokers.contains(&place.broker)).copied().collect())
    })?;
    if places.is_empty() {
        return None;
    }
    let (sender, receiver) = oneshot::channel();
    partition.replica.group(Reply::from(sender));
    let members = receiver.await.ok()?.ok()?.members;
    let in_sync = places.iter().filter_map(|place| {
        let member = members.iter().find(|member| member.replica == place.replica)?;
        (member.in_sync && !member.is_learner).then_some((member.matched, place.broker))
    });
    in_sync.max().map(|(_, broker)| broker)
}
