//! [`Followers`]: finds the brokers that should load the batches of a partition.

use std::collections::HashMap;
use std::time::Duration;

use flowstone_broker_net::beat;
use flowstone_broker_node::node::Node;
use flowstone_coordination::config::parcels::uses_parcels;
use flowstone_protocol::{BrokerId, ReplicaId, TopicPartition};
use flowstone_replication::Reply;
use parking_lot::Mutex;
use tokio::sync::oneshot;

/// Time between two looks at the Raft groups.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// The followers that lag, for each partition that has had a batch lately.
///
/// Only a shard knows who is in sync, and an offer must not wait for it. So a task asks, and a follower counts as in
/// sync until then. A wrong guess costs a get, or sends a batch directly.
#[derive(Default)]
pub(crate) struct Followers(Mutex<HashMap<TopicPartition, Seen>>);

#[derive(Default)]
struct Seen {
    /// Whether the partition has had a batch since the last look.
    is_written: bool,
    lagging: Vec<ReplicaId>,
}

impl Followers {
    /// Returns the live brokers in other racks with an in-sync replica of `tp`; `None` if the topic no longer asks for
    /// parcels.
    pub(crate) fn loaders(&self, node: &Node, tp: TopicPartition) -> Option<Vec<BrokerId>> {
        let lagging = {
            let mut partitions = self.0.lock();
            let seen = partitions.entry(tp).or_default();
            seen.is_written = true;
            seen.lagging.clone()
        };
        node.table.with(|table| {
            let topic = table.topic(tp.topic).filter(|topic| uses_parcels(&topic.overrides))?;
            let in_sync = topic.partition(tp.partition)?.replicas().iter().filter(|it| !lagging.contains(&it.replica));
            let live = in_sync.filter_map(|replica| table.broker(replica.broker)).filter(|broker| !broker.fenced);
            Some(flowstone_parcels::loaders(rack(&node.config.node.rack), live.map(|it| (it.id, rack(&it.rack)))))
        })
    }

    /// Asks the Raft groups that are being written which followers lag. Never returns.
    pub(crate) async fn watch(&self, node: &Node) {
        let mut ticks = beat::interval(LOOK_EVERY);
        loop {
            ticks.tick().await;
            let written: Vec<TopicPartition> = {
                let mut partitions = self.0.lock();
                partitions.retain(|_, seen| std::mem::take(&mut seen.is_written));
                partitions.keys().copied().collect()
            };
            let ask = |tp| {
                let (sender, answer) = oneshot::channel();
                node.replicas.with_open(tp, |partition| partition.replica.group(Reply::from(sender)));
                (tp, answer)
            };
            for (tp, answer) in written.into_iter().map(ask).collect::<Vec<_>>() {
                let Ok(Ok(group)) = answer.await else { continue };
                let lagging = group.members.iter().filter(|member| !member.in_sync).map(|member| member.replica);
                self.0.lock().entry(tp).or_default().lagging = lagging.collect();
            }
        }
    }
}

fn rack(name: &str) -> Option<&str> {
    Some(name).filter(|name| !name.is_empty())
}
