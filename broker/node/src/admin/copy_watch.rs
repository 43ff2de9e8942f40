//! Samples the sizes of this broker's new replicas, and collects the resulting paces from other brokers.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use flowstone_broker_net::beat;
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_protocol::{BrokerId, Offset, ReplicaId, TopicPartition};
use flowstone_replication::Role;
use futures::future::{BoxFuture, join_all};

use super::copy_pace::{Pace, Samples};
use super::moves::received;
use crate::access::Caller;
use crate::cluster::broker_calls::{self as calls, Running, Runs, send};
use crate::node::Node;
use crate::partitions::open::LocalReplica;

const SAMPLE_EVERY: Duration = Duration::from_secs(1);
/// Timeout for asking a broker for its paces, which it has in memory.
const ANSWER_MAX: Duration = Duration::from_secs(1);

/// Keeps [`Node::paces`] up to date, until the task is aborted.
#[inline(never)]
pub fn run(node: Arc<Node>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let (mut watched, mut samples) =
            (Watched { replicas: BTreeSet::new(), seen: Offset::new(-1) }, Samples::default());
        loop {
            node.table.with(|table| watched.follow(table, node.id));
            let mut copying = Vec::new();
            watched.replicas.retain(|&(tp, replica)| {
                let Some(LocalReplica::Open(partition)) = node.replicas.get(tp) else { return true };
                let role = partition.replica.status().role;
                let is_it = partition.replica_id == replica;
                if is_it && matches!(role, Role::Learner | Role::Pulling) {
                    copying.push((replica, partition));
                    return true;
                }
                !is_it || role == Role::Opening
            });
            let sizes =
                copying.iter().map(|(replica, partition)| async move { Some((*replica, received(partition).await?)) });
            let sizes = join_all(sizes).await.into_iter().flatten().collect();
            node.paces.set(samples.take(sizes, node.control.peers.copy_limit().bytes_per_second(), Instant::now()));
            beat::sleep(SAMPLE_EVERY).await;
        }
    })
}

/// This broker's replicas that began as learners, and that were not seen voting since their topic last changed.
struct Watched {
    replicas: BTreeSet<(TopicPartition, ReplicaId)>,
    /// Offset of the last metadata record that was looked at.
    seen: Offset,
}

impl Watched {
    fn follow(&mut self, table: &MetadataTable, me: BrokerId) {
        // A recovery of the metadata may go back.
        let since = if table.applied() < self.seen { Offset::new(-1) } else { self.seen };
        for (tp, entry) in table.changed_since(since).flat_map(|topic| topic.entries()) {
            let added = entry.replicas().iter().filter(|it| it.broker == me && !entry.is_initial_voter(it.replica));
            self.replicas.extend(added.map(|place| (tp, place.replica)));
        }
        self.replicas.retain(|(tp, replica)| table.partition(*tp).is_some_and(|entry| entry.place(*replica).is_some()));
        self.seen = table.applied();
    }
}

/// Returns the paces that `brokers` know. Those of a broker that is silent are missing.
pub(super) async fn paces(node: &Node, brokers: BTreeSet<BrokerId>) -> HashMap<ReplicaId, Pace> {
    let asked = brokers.into_iter().map(|broker| async move {
        match broker == node.id {
            true => Ok(node.paces.get()),
            false => send(&node.control.peers, broker, &calls::CopyPaces(()), ANSWER_MAX).await,
        }
    });
    let rows = join_all(asked).await.into_iter().flatten().flat_map(|paces| paces.rows);
    rows.map(|pace| (ReplicaId::new(pace.replica_id), pace)).collect()
}

impl Runs<calls::CopyPaces> for Node {
    fn run<'a>(&'a self, _caller: &'a Caller, _call: calls::CopyPaces) -> Running<'a, calls::CopyPaces> {
        Box::pin(std::future::ready(Ok(self.paces.get())))
    }
}
