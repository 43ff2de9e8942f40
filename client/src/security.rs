//! Administration of users, roles, ACLs and quotas.
//!
//! A principal is `User:NAME`, `Role:NAME` or `Group:NAME`. Wherever a call takes a principal, a plain name means
//! `User:NAME`. `User:*` stands for every client that has logged in, and `User:ANONYMOUS` for every client that has
//! not. A denial of `User:*` applies to both.
//!
//! ```no_run
//! # async fn run(client: flowstone_client::Client) -> flowstone_client::Result<()> {
//! use flowstone_client::Secret;
//! use flowstone_client::security::{Acl, Operation, Resource};
//!
//! let security = client.security();
//! security.create_user("billing", &Secret::file("billing.password")).await?;
//! security.add_acls([Acl::allow("billing", Operation::Write, Resource::topic("orders-")).prefix()]).await?;
//! # Ok(())
//! # }
//! ```

mod acls;
mod copies;
mod decisions;
mod doubts;
mod principals;
mod quotas;

use std::fmt;
use std::sync::Arc;

use flowstone_protocol::pb;
use futures::future::BoxFuture;
use serde::Serialize;

use crate::cluster::Cluster;
use crate::error::{Error, ErrorCode, Result};

pub use acls::{Acl, Operation, Resource};
pub use decisions::{AccessDecision, AccessTest, Denial, Denials};
pub use principals::{PrincipalChange, PrincipalDescription};
pub use quotas::Quota;
pub(crate) use quotas::change as quota_change;

pub use crate::quota_kind::QuotaKind;

/// The roles that have permissions without any ACL.
pub const BUILT_IN_ROLES: [&str; 2] = ["admin", "viewer"];

/// Administers the users, roles, ACLs and quotas of a cluster; made by [`Client::security`](crate::Client::security).
///
/// A call that makes a change returns once all reachable brokers have applied it. Every call fails with
/// `PERMISSION_DENIED` if the client lacks the permission, and with `TIMED_OUT` if no broker answers within the request
/// timeout.
#[derive(Clone, Debug)]
pub struct Security {
    cluster: Arc<Cluster>,
}

/// Whether brokers ignore, only log, or enforce permissions. This is the cluster setting `security.access`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum AccessMode {
    /// Brokers do not check the permissions of requests.
    Open,
    /// Requests without permission are carried out, and recorded as denials.
    Observe,
    /// Requests without permission fail.
    Enforce,
}

/// The client as a broker sees it; returned by [`Security::who_am_i`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Identity {
    /// The client's user, such as `User:billing`.
    pub principal: String,
    /// The user's roles and groups, such as `Role:admin`.
    pub memberships: Vec<String>,
    /// How the broker identified the client: `none`, `local socket`, `certificate`, `password` or `OIDC`.
    pub method: String,
    /// Whether the connection uses TLS.
    pub is_tls: bool,
    /// Whether the broker ignores, only logs, or enforces permissions on this connection.
    pub access: AccessMode,
}

/// Returns `name` as a principal. A name that begins with `User:`, `Role:`, `Group:` or `Ip:` is returned unchanged.
/// Any other name becomes `User:NAME`.
pub fn principal(name: &str) -> String {
    match name.split_once(':') {
        Some(("User" | "Role" | "Group" | "Ip", _)) => name.to_owned(),
        _ => format!("User:{name}"),
    }
}

impl Security {
    pub(crate) fn new(cluster: Arc<Cluster>) -> Self {
        Self { cluster }
    }

    /// Asks a broker for this client's identity: the authenticated user, with that user's roles and groups.
    ///
    /// # Errors
    /// `UNAUTHENTICATED` if the broker refuses the client's credentials.
    pub async fn who_am_i(&self) -> Result<Identity> {
        self.who_am_i_boxed().await
    }

    #[inline(never)]
    fn who_am_i_boxed(&self) -> BoxFuture<'_, Result<Identity>> {
        Box::pin(async move {
            let answer = self.cluster.call(None, &pb::WhoAmIRequest {}).await?;
            Ok(Identity {
                access: AccessMode::from_name(&answer.access),
                principal: answer.principal,
                memberships: answer.memberships,
                method: answer.method,
                is_tls: answer.is_tls,
            })
        })
    }
}

impl AccessMode {
    /// Returns this access mode's name, as written in the setting `security.access`: `open`, `observe` or `enforce`.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Open => "open",
            Self::Observe => "observe",
            Self::Enforce => "enforce",
        }
    }

    /// Parses a value of the setting `security.access`. A value unknown to this client version counts as `enforce`.
    fn from_name(name: &str) -> Self {
        [Self::Open, Self::Observe].into_iter().find(|mode| mode.as_str() == name).unwrap_or(Self::Enforce)
    }
}

impl fmt::Display for AccessMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// Returns the error for a value in a broker's response that this client version does not recognize. Skipping the value
/// would hide an access rule that is in force, so the call fails instead.
fn unknown(what: fmt::Arguments<'_>) -> Error {
    Error::new(ErrorCode::Unsupported, format!("the broker sent {what}, which this client does not know; upgrade it"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_without_known_prefix_is_a_user() {
        for (name, expected) in [
            ("billing", "User:billing"),
            ("User:billing", "User:billing"),
            ("Role:admin", "Role:admin"),
            ("spiffe://example/billing", "User:spiffe://example/billing"),
        ] {
            assert_eq!(principal(name), expected);
        }
    }
}
