//! Propagates a change of the access rules to all brokers before the request that made the change is answered.
//!
//! A script can therefore use a new permission at once, and a revoked one is gone when the command returns. The
//! exception is a broker that is down or does not confirm the change in time. That broker applies the change as soon as
//! it receives the metadata.

use std::time::Duration;

use flowstone_protocol::{BrokerId, Error};
use futures::future::BoxFuture;
use futures::future::join_all;

use crate::access::Caller;
use crate::cluster::broker_calls::{ApplyRules, Runs, send};
use crate::node::Node;

/// Timeout for another broker to answer a call about access control, such as a request to apply new access rules.
pub(super) const ANSWER_MAX: Duration = Duration::from_secs(3);

/// Waits until every live broker has applied the committed access rules. Gives up after [`ANSWER_MAX`].
pub(super) async fn spread_rules(node: &Node) {
    let others = other_brokers(node).into_iter().filter(|(_, is_alive)| *is_alive);
    let others = join_all(others.map(|(broker, _)| send(&node.control.peers, broker, &ApplyRules(()), ANSWER_MAX)));
    drop(tokio::join!(others, tokio::time::timeout(ANSWER_MAX, apply_rules(node))));
}

/// Returns the id of every broker except this one, each with a flag that is true if the controller receives that
/// broker's heartbeats.
pub(super) fn other_brokers(node: &Node) -> Vec<(BrokerId, bool)> {
    node.table.with(|table| {
        table.brokers().filter(|broker| broker.id != node.id).map(|broker| (broker.id, !broker.fenced)).collect()
    })
}

async fn apply_rules(node: &Node) -> Result<(), Error> {
    node.control.caught_up().await?;
    node.access.refresh(&node.table);
    node.limits.follow_spaces(&node.table);
    Ok(())
}

impl Runs<ApplyRules> for Node {
    fn run<'a>(&'a self, _caller: &'a Caller, _call: ApplyRules) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move { apply_rules(self).await })
    }
}
