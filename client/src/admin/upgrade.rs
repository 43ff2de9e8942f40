//! Shows the feature level, and shows, holds and finishes an upgrade of the cluster.

use flowstone_protocol::pb;
use serde::Serialize;

use super::Admin;
use super::fields::if_not_empty;
use crate::error::{Error, ErrorCode, Result};

/// Where an upgrade stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum UpgradeState {
    /// No broker supports a higher feature level than the cluster has.
    Finished,
    /// Some brokers support a higher level, and others do not.
    Mixed,
    /// All brokers run the new release, and the level rises after [`Upgrade::left_ms`].
    Waiting,
    /// A broker is down or its disk hangs, and the time does not count meanwhile.
    Paused,
    /// All brokers run the new release, and the level stays until the upgrade is finished or resumed.
    Held,
    /// A state that this client does not know.
    Unknown,
}

/// The state of the cluster's upgrade.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Upgrade {
    /// Where the upgrade stands.
    pub state: UpgradeState,
    /// The cluster's feature level. Any release that supports it can run in the cluster.
    pub feature_level: i32,
    /// The highest feature level that any broker supports.
    pub newest_level: i32,
    /// Whether the brokers that support a higher level can go back to a release of the cluster's level.
    pub can_go_back: bool,
    /// Time for which all brokers must still run before the level rises, in milliseconds; `None` unless the cluster
    /// waits or is paused.
    pub left_ms: Option<i64>,
    /// When the upgrade was held, in milliseconds since 1970; `None` if it is not. A hold may wait for the next upgrade.
    pub held_since_ms: Option<i64>,
    /// All brokers, sorted by id.
    pub brokers: Vec<BrokerRelease>,
    /// For people: the features that wait for the level.
    pub waiting_features: Vec<String>,
    /// For people: where the upgrade stands; `None` if it is finished and there is no hold.
    pub summary: Option<String>,
    /// For people: what to do next; `None` if `summary` is.
    pub remedy: Option<String>,
    /// For people: reasons not to finish, such as a broker that is down. Only [`Admin::finish_upgrade`] sets them.
    pub warnings: Vec<String>,
}

/// The release with which a broker last started.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct BrokerRelease {
    /// Id of the broker.
    pub id: i32,
    /// Version of the release.
    pub version: String,
    /// The newest feature level that the release supports.
    pub feature_level: i32,
    /// When a controller of the new release first saw the broker with it, in milliseconds since 1970. `None` before
    /// that, and if the broker supports no higher level than the cluster has.
    pub since_ms: Option<i64>,
    /// Whether the controller receives the broker's heartbeats.
    pub alive: bool,
}

impl Admin {
    /// Returns the cluster's feature level. Unlike [`Self::describe_cluster`], this needs no permission.
    ///
    /// Returns `None` if the broker that answers does not know the level yet.
    ///
    /// # Errors
    /// Only errors that every call may return, such as `TIMED_OUT`.
    pub async fn feature_level(&self) -> Result<Option<i32>> {
        let level = self.cluster.call_admin(&pb::WhoAmIRequest {}).await?.feature_level;
        Ok((level > 0).then_some(level))
    }

    /// Returns the state of the cluster's upgrade.
    ///
    /// # Errors
    /// Only errors that every call may return, such as `PERMISSION_DENIED`.
    pub async fn describe_upgrade(&self) -> Result<Upgrade> {
        Upgrade::from_pb(self.cluster.call_admin(&pb::DescribeUpgradeRequest {}).await?.upgrade, Vec::new())
    }

    /// Keeps the feature level from rising, until [`Self::finish_upgrade`] or [`Self::resume_upgrade`]. Without an
    /// upgrade under way, holds the next one.
    ///
    /// # Errors
    /// Only errors that every call may return, such as `PERMISSION_DENIED`.
    pub async fn hold_upgrade(&self) -> Result<Upgrade> {
        Upgrade::from_pb(self.cluster.call_admin(&pb::HoldUpgradeRequest { undo: false }).await?.upgrade, Vec::new())
    }

    /// Ends a hold. The whole wait begins again.
    ///
    /// # Errors
    /// Only errors that every call may return, such as `PERMISSION_DENIED`.
    pub async fn resume_upgrade(&self) -> Result<Upgrade> {
        Upgrade::from_pb(self.cluster.call_admin(&pb::HoldUpgradeRequest { undo: true }).await?.upgrade, Vec::new())
    }

    /// Raises the feature level now, also if the upgrade is held. **The older release is refused from then on.** Changes
    /// nothing if there is no upgrade to finish, or with `validate_only`.
    ///
    /// # Errors
    /// `INVALID_REQUEST` while a broker runs an older release, or last ran one.
    pub async fn finish_upgrade(&self, validate_only: bool) -> Result<Upgrade> {
        let answer = self.cluster.call_admin(&pb::FinishUpgradeRequest { validate_only }).await?;
        Upgrade::from_pb(answer.upgrade, answer.warnings)
    }
}

impl Upgrade {
    fn from_pb(status: Option<pb::UpgradeStatus>, warnings: Vec<String>) -> Result<Self> {
        let status =
            status.ok_or_else(|| Error::new(ErrorCode::Internal, "the broker has not described the upgrade"))?;
        let release = |broker: pb::BrokerRelease| BrokerRelease {
            id: broker.broker_id,
            version: broker.version,
            feature_level: broker.feature_level,
            since_ms: broker.since_ms,
            alive: broker.is_alive,
        };
        Ok(Self {
            state: match status.state() {
                pb::UpgradeState::Finished => UpgradeState::Finished,
                pb::UpgradeState::Mixed => UpgradeState::Mixed,
                pb::UpgradeState::Waiting => UpgradeState::Waiting,
                pb::UpgradeState::Paused => UpgradeState::Paused,
                pb::UpgradeState::Held => UpgradeState::Held,
                pb::UpgradeState::Unspecified => UpgradeState::Unknown,
            },
            feature_level: status.feature_level,
            newest_level: status.newest_level,
            can_go_back: status.newest_level > status.feature_level,
            left_ms: status.left_ms,
            held_since_ms: status.held_since_ms,
            brokers: status.brokers.into_iter().map(release).collect(),
            waiting_features: status.waiting_features,
            summary: if_not_empty(status.summary),
            remedy: if_not_empty(status.remedy),
            warnings,
        })
    }
}
