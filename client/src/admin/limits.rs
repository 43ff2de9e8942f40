//! Shows the limits that clients share, and frees transactional ids.

use std::time::Duration;

use flowstone_protocol::pb;
use serde::Serialize;

use super::Admin;
use super::fields::if_not_empty;
use super::survey::Gathered;
use crate::cluster::coordinator::ask_all_coordinators;
use crate::error::Result;

/// The use of a limit that clients share, in the place where it is fullest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct LimitUse {
    /// Name of the limit, such as `limits.topics`. Later releases may add others.
    pub name: String,
    /// How much is in use. It is above `max` if the limit was lowered.
    pub used: u64,
    /// The limit.
    pub max: u64,
    /// Id of the broker that has counted, and that enforces the limit.
    pub broker: i32,
    /// The coordinator's partition or the listener; `None` if the broker has the limit only once.
    pub place: Option<String>,
    /// The three largest users, the largest first.
    pub users: Vec<LimitUser>,
    /// For people: how to raise or free the limit.
    pub remedy: String,
}

/// A topic, group, transactional id, subject, user or address that uses a limit, or several with similar names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct LimitUser {
    /// The name, or the first of the names; `None` if the client may not see it.
    pub name: Option<String>,
    /// The beginning that the names have in common; `None` for a single or a hidden name.
    pub prefix: Option<String>,
    /// How much they use.
    pub used: u64,
}

/// The result of [`Admin::forget_transactional_ids`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ForgottenIds {
    /// Number of removed ids. It lacks those of an attempt that had to be repeated.
    pub forgotten: u64,
    /// Number of ids with the prefix that stay, because they were used lately or have an unfinished transaction.
    pub kept: u64,
}

impl Admin {
    /// Returns the use of each limit that one client can use up for others. The limits of groups, transactional ids
    /// and schemas are listed once the cluster has had one of them.
    ///
    /// # Errors
    /// `NO_LEADER` while the cluster has no controller.
    pub async fn limits(&self) -> Result<Gathered<LimitUse>> {
        self.cluster.reached().await?;
        let health = self.cluster.call_admin(&pb::ClusterHealthRequest::default()).await?;
        Ok(Gathered {
            items: health.limits.into_iter().map(LimitUse::from_pb).collect(),
            missing: health.limits_missing,
        })
    }

    /// Lets the transactional ids expire now that begin with `prefix` and were `unused_for` that long. An id with an
    /// unfinished transaction stays. With `validate_only`, only counts them.
    ///
    /// # Errors
    /// The error of a coordinator. Others may have removed their ids.
    pub async fn forget_transactional_ids(
        &self,
        prefix: &str,
        unused_for: Duration,
        validate_only: bool,
    ) -> Result<ForgottenIds> {
        let unused_ms = Some(u64::try_from(unused_for.as_millis()).unwrap_or(u64::MAX));
        let request = pb::ForgetTransactionalIdsRequest { prefix: prefix.to_owned(), unused_ms, validate_only };
        let answers = ask_all_coordinators(&self.cluster, pb::CoordinatorKind::Transaction, &request).await?;
        Ok(ForgottenIds {
            forgotten: answers.iter().map(|answer| answer.forgotten).sum(),
            kept: answers.iter().map(|answer| answer.kept).sum(),
        })
    }
}

impl LimitUse {
    fn from_pb(counted: pb::LimitUse) -> Self {
        let pb::LimitUse { name, used, max, broker_id: broker, place, users, remedy } = counted;
        let users = users.into_iter().map(|user| LimitUser {
            name: if_not_empty(user.name),
            prefix: if_not_empty(user.prefix),
            used: user.used,
        });
        Self { name, used, max, broker, place: if_not_empty(place), users: users.collect(), remedy }
    }
}
