//! The cluster's configuration: defaults for all topics, and settings for all brokers.

use flowstone_protocol::pb;
use futures::future::BoxFuture;

use super::{Admin, ConfigValue};
use crate::error::Result;

/// Request to change the cluster's configuration. All its changes are applied together.
#[derive(Clone, Debug, Default)]
pub struct AlterClusterConfig {
    request: pb::AlterClusterConfigRequest,
}

impl AlterClusterConfig {
    /// Creates an empty request to alter the cluster's configuration.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets a key of the cluster's configuration. Keys that begin with `topic.` are defaults for all topics: for
    /// example, `topic.retention.ms` is the default of `retention.ms`. The key `log.level` applies to all brokers.
    #[must_use]
    pub fn set(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.request.set.push(pb::ConfigEntry { key: key.into(), value: value.into() });
        self
    }

    /// Resets a key to its default. After a reset of `log.level`, each broker uses its own setting.
    #[must_use]
    pub fn unset(mut self, key: impl Into<String>) -> Self {
        self.request.unset.push(key.into());
        self
    }

    /// Sets whether to only check the request, without changing the configuration.
    #[must_use]
    pub fn validate_only(mut self, validate_only: bool) -> Self {
        self.request.validate_only = validate_only;
        self
    }

    /// Returns whether the request names a setting whose change can delete records or backups.
    /// [`Admin::cluster_losses`] says whether it would.
    pub fn can_delete_records(&self) -> bool {
        let mut keys = self.request.set.iter().map(|entry| &entry.key).chain(&self.request.unset);
        keys.any(|key| super::RetentionLoss::can_follow_from(key))
    }
}

impl Admin {
    /// Returns all keys of the cluster's configuration with their values, sorted by key. The value of `log.level` is
    /// empty while each broker uses its own setting.
    ///
    /// # Errors
    /// Only errors that every call may return, such as `TIMED_OUT`.
    pub async fn cluster_config(&self) -> Result<Vec<ConfigValue>> {
        self.cluster_config_boxed().await
    }

    #[inline(never)]
    fn cluster_config_boxed(&self) -> BoxFuture<'_, Result<Vec<ConfigValue>>> {
        Box::pin(async move {
            let answer = self.cluster.call_admin(&pb::DescribeClusterConfigRequest {});
            Ok(answer.await?.configs.into_iter().map(ConfigValue::from_pb).collect())
        })
    }

    /// Changes the cluster's configuration, and returns it as [`cluster_config`](Self::cluster_config) does. Brokers
    /// apply the change when they receive it. A topic keeps the values that its own configuration sets.
    ///
    /// # Errors
    /// `INVALID_CONFIG` if a key or value is invalid, or if a topic would inherit a value that it cannot use.
    pub async fn alter_cluster_config(&self, change: AlterClusterConfig) -> Result<Vec<ConfigValue>> {
        self.alter_cluster_config_boxed(change).await
    }

    #[inline(never)]
    fn alter_cluster_config_boxed(&self, change: AlterClusterConfig) -> BoxFuture<'_, Result<Vec<ConfigValue>>> {
        Box::pin(async move {
            let answer = self.cluster.call_admin(&change.request);
            Ok(answer.await?.configs.into_iter().map(ConfigValue::from_pb).collect())
        })
    }
}
