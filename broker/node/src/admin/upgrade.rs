//! Calls of the gRPC service `Admin` that show, hold and finish an upgrade.

use flowstone_coordination::metadata::commands::MetadataCommand;
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_coordination::metadata::upgrade::{self, Phase, stored};
use flowstone_protocol::{Error, Timestamp, pb};
use futures::future::BoxFuture;

use super::health;
use crate::access::{Caller, Operation, Resource};
use crate::clock::now;
use crate::cluster::broker_calls::{self as calls, Runs};
use crate::node::Node;

/// Answers from this broker's metadata, so that the state of an upgrade can be seen without a controller.
pub async fn describe(
    node: &Node,
    caller: &Caller,
    _request: pb::DescribeUpgradeRequest,
) -> Result<pb::DescribeUpgradeResponse, Error> {
    caller.check(Operation::Describe, Resource::Cluster)?;
    node.control.caught_up_soon().await;
    Ok(pb::DescribeUpgradeResponse { upgrade: Some(node.table.with(|table| status(node, table))) })
}

/// Stores or removes the hold as a setting of the cluster.
#[inline(never)]
pub fn hold<'a>(
    node: &'a Node,
    caller: &'a Caller,
    request: pb::HoldUpgradeRequest,
) -> BoxFuture<'a, Result<pb::HoldUpgradeResponse, Error>> {
    Box::pin(async move {
        caller.check_change(Operation::AlterConfigs, Resource::Cluster, &request)?;
        node.control.caught_up().await?;
        let since = node.table.with(stored::held_since);
        let mut change = pb::AlterClusterConfigRequest::default();
        if request.undo {
            change.unset.push(stored::HOLD.to_owned());
        } else {
            let value = since.unwrap_or_else(now).get().to_string();
            change.set.push(pb::ConfigEntry { key: stored::HOLD.to_owned(), value });
            // Otherwise the level could rise a moment after the hold has ended.
            change.unset.push(stored::WAITED.to_owned());
        }
        node.control.run(node, caller, calls::AlterClusterConfig(change)).await?;
        node.control.caught_up().await?;
        Ok(pb::HoldUpgradeResponse { upgrade: Some(node.table.with(|table| status(node, table))) })
    })
}

#[inline(never)]
pub fn finish<'a>(
    node: &'a Node,
    caller: &'a Caller,
    request: pb::FinishUpgradeRequest,
) -> BoxFuture<'a, Result<pb::FinishUpgradeResponse, Error>> {
    Box::pin(async move {
        caller.check_change(Operation::Alter, Resource::Cluster, &request)?;
        node.control.caught_up().await?;
        let (down, before) = node.table.with(|table| (upgrade::check_finish(table), status(node, table)));
        let mut warnings = Vec::from_iter(down?);
        if before.state() == pb::UpgradeState::Finished {
            return Ok(pb::FinishUpgradeResponse { upgrade: Some(before), warnings });
        }
        warnings.extend(health_warning(node, caller).await);
        if request.validate_only {
            return Ok(pb::FinishUpgradeResponse { upgrade: Some(before), warnings });
        }
        let after = node.control.run(node, caller, calls::FinishUpgrade(())).await?;
        // The client's next call to this broker may use a new feature.
        node.control.caught_up_soon().await;
        Ok(pb::FinishUpgradeResponse { upgrade: Some(after), warnings })
    })
}

/// Warns of brokers that run but are not ready, as the cluster's health shows them.
async fn health_warning(node: &Node, caller: &Caller) -> Option<String> {
    match health::health(node, caller, pb::ClusterHealthRequest::default()).await {
        Ok(health) => health.causes.first().map(|cause| {
            format!("the cluster is not healthy: {}. If the new release is the reason, go back instead", cause.what)
        }),
        Err(error) => Some(format!("it is not known whether all brokers are ready: {}", error.message)),
    }
}

impl Runs<calls::FinishUpgrade> for Node {
    fn run<'a>(
        &'a self,
        _caller: &'a Caller,
        _call: calls::FinishUpgrade,
    ) -> BoxFuture<'a, Result<pb::UpgradeStatus, Error>> {
        Box::pin(async move {
            let before = self.table.with(MetadataTable::feature_level);
            self.control.command(MetadataCommand::RaiseFeatureLevel).await?;
            self.control.caught_up().await?;
            let (checked, after) = self.table.with(|table| (upgrade::check_finish(table), status(self, table)));
            if after.feature_level > before {
                tracing::info!(level = after.feature_level, "the upgrade was finished: older releases are refused");
            } else {
                // A broker may have gone back since the first check.
                checked?;
            }
            Ok(after)
        })
    }
}

fn status(node: &Node, table: &MetadataTable) -> pb::UpgradeStatus {
    let hung = node.control.hung_brokers();
    let (state, left) = match upgrade::phase_with(table, &hung) {
        Phase::Finished => (pb::UpgradeState::Finished, None),
        Phase::Mixed => (pb::UpgradeState::Mixed, None),
        Phase::Held => (pb::UpgradeState::Held, None),
        Phase::Paused { left } => (pb::UpgradeState::Paused, Some(left)),
        Phase::Waiting { left } => (pb::UpgradeState::Waiting, Some(left)),
    };
    let brokers = table.brokers().map(|broker| pb::BrokerRelease {
        broker_id: broker.id.get(),
        version: broker.version.clone(),
        feature_level: upgrade::supported_level(table, broker),
        since_ms: stored::release(table, broker).map(|release| release.since.get()),
        is_alive: !broker.fenced,
    });
    let (summary, remedy) =
        upgrade::summary(table, &hung).map(|it| (it.what, it.remedy.to_string())).unwrap_or_default();
    pb::UpgradeStatus {
        state: state.into(),
        feature_level: table.feature_level(),
        newest_level: upgrade::newest_level(table),
        left_ms: left.map(|left| i64::try_from(left.as_millis()).unwrap_or(i64::MAX)),
        held_since_ms: stored::held_since(table).map(Timestamp::get),
        brokers: brokers.collect(),
        waiting_features: upgrade::waiting_features(table).map(str::to_owned).collect(),
        summary,
        remedy,
    }
}
