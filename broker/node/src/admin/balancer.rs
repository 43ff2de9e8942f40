//! What the calls of administrators need of the autopilot, which is in a crate above this one.

use std::collections::HashMap;

use flowstone_coordination::metadata::commands::PlannedMove;
use flowstone_protocol::{BrokerId, Error, TopicPartition};
use futures::future::BoxFuture;

/// The plan of `partition rebalance`.
#[derive(Debug)]
pub struct RebalancePlan {
    /// The moves, each with its reason.
    pub moves: Vec<(PlannedMove, String)>,
    /// Partitions whose leadership goes to their preferred leader, each with that broker.
    pub transfers: Vec<(TopicPartition, BrokerId)>,
}

pub trait Balancer: Send + Sync {
    /// Plans a rebalance of partitions with these `sizes`. It adds at most `copies_max` replicas, and none with
    /// `leaders_only`. Fails if this broker is not the controller.
    fn plan(
        &self,
        sizes: HashMap<TopicPartition, u64>,
        copies_max: usize,
        leaders_only: bool,
    ) -> BoxFuture<'_, Result<RebalancePlan, Error>>;

    /// Notes that a person has chosen the leader of `tp`, so that the autopilot leaves it alone for a while.
    fn leader_chosen(&self, tp: TopicPartition);
}
