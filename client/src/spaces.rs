//! Administration of spaces. A space is one or more prefixes of names with an owner, limits, and rules for its topics.
//!
//! Topics, groups, queues, transactional ids and subjects belong to a space by their names. No change of a space changes
//! a topic. An owner that loses names also loses the users and permissions that it has made for them.
//!
//! ```no_run
//! # async fn run(client: flowstone_client::Client) -> flowstone_client::Result<()> {
//! use flowstone_client::spaces::{Limit, NewSpace};
//!
//! let ads = NewSpace::new("ads", "ads.").owner("Role:team-ads").limit(Limit::Partitions, 500).require("replicas>=3");
//! client.spaces().create(ads).await?;
//! let used = client.spaces().describe("ads").await?.used;
//! println!("{} partitions", used.partitions);
//! # Ok(())
//! # }
//! ```

mod activity;
mod changes;
mod description;
mod limits;

use std::sync::Arc;

use flowstone_protocol::pb;
use futures::future::BoxFuture;

use crate::cluster::Cluster;
use crate::error::{ErrorCode, Result};

pub use activity::{Refusal, Slowdown, SpaceActivity, SpaceUser};
pub use changes::{AlterSpace, NewSpace};
pub use description::{Breach, ChangedSpace, Space, SpaceDescription, SpaceList, SpaceUse};
pub use limits::{Limit, Limits};

/// Administers the spaces of a cluster; made by [`Client::spaces`](crate::Client::spaces).
///
/// A change needs the permission `alter` on the cluster, and returns once all reachable brokers apply it.
#[derive(Clone, Debug)]
pub struct Spaces {
    cluster: Arc<Cluster>,
}

impl Spaces {
    pub(crate) fn new(cluster: Arc<Cluster>) -> Self {
        Self { cluster }
    }

    /// Creates a space. The topics that have its prefix belong to it at once.
    ///
    /// # Errors
    /// `SPACE_ALREADY_EXISTS`; `INVALID_REQUEST` if the prefix overlaps another, or for an invalid name, limit or rule.
    pub async fn create(&self, space: NewSpace) -> Result<ChangedSpace> {
        self.create_boxed(space).await
    }

    #[inline(never)]
    fn create_boxed(&self, new: NewSpace) -> BoxFuture<'_, Result<ChangedSpace>> {
        Box::pin(async move {
            let request = pb::CreateSpaceRequest { space: Some(new.space.to_pb()), validate_only: new.validate_only };
            let mut retried = false;
            match self.cluster.call_admin_once(&request, &mut retried).await {
                Ok(answer) => ChangedSpace::from_pb(answer.space, None, answer.warnings),
                // An attempt whose answer was lost may have created it.
                Err(error) if retried && !new.validate_only && error.code() == ErrorCode::SpaceAlreadyExists => {
                    let after = self.describe(&new.space.name).await?;
                    let (found, asked) = (&after.space, &new.space);
                    if !found.prefixes().eq(asked.prefixes())
                        || (&found.owner, found.limits) != (&asked.owner, asked.limits)
                    {
                        return Err(error);
                    }
                    Ok(ChangedSpace { after, before: None, warnings: Vec::new() })
                }
                Err(error) => Err(error),
            }
        })
    }

    /// Changes a space atomically. A limit below the present use removes nothing, and refuses only what is new.
    ///
    /// # Errors
    /// `UNKNOWN_SPACE`; `INVALID_REQUEST` as for [`create`](Self::create), and for removing a rule that the space lacks.
    pub async fn alter(&self, change: AlterSpace) -> Result<ChangedSpace> {
        self.alter_boxed(change.into_pb()).await
    }

    #[inline(never)]
    fn alter_boxed(&self, request: pb::AlterSpaceRequest) -> BoxFuture<'_, Result<ChangedSpace>> {
        Box::pin(async move {
            let mut retried = false;
            match self.cluster.call_admin_once(&request, &mut retried).await {
                Ok(answer) => ChangedSpace::from_pb(answer.space, answer.before, answer.warnings),
                Err(error) if retried && !request.validate_only && !request.remove_rules.is_empty() => {
                    Err(error.adding("an earlier attempt may have made the change, so look at the space"))
                }
                Err(error) => Err(error),
            }
        })
    }

    /// Ends a space's limits and its owner's rights. Its topics and groups stay, and the users and permissions
    /// that its owner has made end. With `validate_only`, only checks the request.
    ///
    /// # Errors
    /// `UNKNOWN_SPACE`.
    pub async fn delete(&self, name: &str, validate_only: bool) -> Result<()> {
        self.delete_boxed(pb::DeleteSpaceRequest { name: name.to_owned(), validate_only }).await.map(drop)
    }

    /// Checks a deletion, and returns its warnings for people: the users and permissions that would end.
    ///
    /// # Errors
    /// As [`delete`](Self::delete).
    pub async fn plan_deletion(&self, name: &str) -> Result<Vec<String>> {
        self.delete_boxed(pb::DeleteSpaceRequest { name: name.to_owned(), validate_only: true }).await
    }

    #[inline(never)]
    fn delete_boxed(&self, request: pb::DeleteSpaceRequest) -> BoxFuture<'_, Result<Vec<String>>> {
        Box::pin(async move {
            let mut retried = false;
            match self.cluster.call_admin_once(&request, &mut retried).await {
                // An attempt whose answer was lost may have deleted it.
                Err(error) if retried && !request.validate_only && error.code() == ErrorCode::UnknownSpace => {
                    Ok(Vec::new())
                }
                answer => answer.map(|answer| answer.warnings),
            }
        })
    }

    /// Returns the spaces with their use: all of them if the client may describe the cluster, and else those that it owns.
    ///
    /// # Errors
    /// Only errors that every call may return, such as `TIMED_OUT`.
    pub async fn list(&self) -> Result<SpaceList> {
        self.list_boxed(pb::ListSpacesRequest { skip_use: false }).await
    }

    /// Like [`list`](Self::list), but waits for no other broker. The optional fields of [`SpaceUse`] are `None`.
    ///
    /// # Errors
    /// As [`list`](Self::list).
    pub async fn list_without_use(&self) -> Result<SpaceList> {
        self.list_boxed(pb::ListSpacesRequest { skip_use: true }).await
    }

    #[inline(never)]
    fn list_boxed(&self, request: pb::ListSpacesRequest) -> BoxFuture<'_, Result<SpaceList>> {
        Box::pin(async move { SpaceList::from_pb(self.cluster.call_admin(&request).await?) })
    }

    /// Returns a space with its use, its activity, and the topics that break its rules.
    ///
    /// # Errors
    /// `UNKNOWN_SPACE`, also for a space that [`list`](Self::list) would not show to this client.
    pub async fn describe(&self, name: &str) -> Result<SpaceDescription> {
        self.describe_boxed(pb::DescribeSpaceRequest { name: name.to_owned() }).await
    }

    /// Describes the spaces of a client that sees only those that it owns. Returns none for any other client.
    ///
    /// # Errors
    /// As [`list`](Self::list).
    pub async fn describe_own(&self) -> Result<Vec<SpaceDescription>> {
        let listed = self.list_without_use().await?;
        let mut own = Vec::new();
        for described in if listed.is_complete { Vec::new() } else { listed.spaces } {
            own.push(self.describe(&described.space.name).await?);
        }
        Ok(own)
    }

    #[inline(never)]
    fn describe_boxed(&self, request: pb::DescribeSpaceRequest) -> BoxFuture<'_, Result<SpaceDescription>> {
        Box::pin(async move { SpaceDescription::from_pb(self.cluster.call_admin(&request).await?.space) })
    }
}
