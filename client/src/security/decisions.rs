//! Client calls that test whether a principal would be allowed an operation, and that list recently denied requests.

use flowstone_protocol::pb;
use futures::future::BoxFuture;
use serde::Serialize;

use super::{Acl, Operation, Resource, Security, principal};
use crate::error::Result;

/// Request for [`Security::test_access`], which checks whether a principal may perform an operation on a resource.
#[derive(Clone, Debug)]
#[must_use = "nothing is asked before test_access()"]
pub struct AccessTest(pb::TestAccessRequest);

impl AccessTest {
    /// Creates a request to check whether the principal `who` may perform `operation` on `resource`.
    pub fn new(who: impl AsRef<str>, operation: Operation, resource: Resource) -> Self {
        let (resource_type, name) = resource.into_pb();
        let principals = vec![principal(who.as_ref())];
        let operation = operation.to_pb();
        Self(pb::TestAccessRequest { principals, host: String::new(), operation, resource_type, name })
    }

    /// Adds a user group to the access test, as if the user's login token (JWT) listed that group. `group` has the form
    /// `NAME` or `Group:NAME`.
    pub fn group(mut self, group: impl AsRef<str>) -> Self {
        let group = group.as_ref();
        self.0.principals.push(format!("Group:{}", group.strip_prefix("Group:").unwrap_or(group)));
        self
    }

    /// Sets the client IP address for which permissions are tested. Without an address, the test considers only ACLs
    /// that apply to every host.
    pub fn host(mut self, address: impl Into<String>) -> Self {
        self.0.host = address.into();
        self
    }
}

/// The answer of [`Security::test_access`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct AccessDecision {
    /// Whether the tested operation would be allowed, assuming that the cluster enforces permissions.
    pub is_allowed: bool,
    /// Human-readable explanation of why the operation is allowed or denied.
    pub reason: String,
    /// The ACL that allowed or denied the operation. `None` if a built-in role decided, or if no ACL matched.
    pub acl: Option<Acl>,
}

/// Requests that the brokers denied for lack of permission, as returned by [`Security::list_denials`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Denials {
    /// Requests that were denied for lack of permission, collected from all brokers that answered.
    pub denials: Vec<Denial>,
    /// Ids of the brokers that did not answer. The requests that these brokers denied are missing from the result.
    pub silent_brokers: Vec<i32>,
}

/// A group of identical requests that were denied for lack of permission, or would have been if the cluster enforced
/// permissions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Denial {
    /// The client's user, such as `User:billing`.
    pub principal: String,
    /// IP address of the client.
    pub host: String,
    /// The operation for which the client lacked permission.
    pub operation: Operation,
    /// The resource on which the operation was denied.
    pub resource: Resource,
    /// Number of identical denied requests that were merged into this entry.
    pub count: u64,
    /// Time of the last of the denied requests, in milliseconds since 1970.
    pub last_ms: i64,
    /// What [`Security::test_access`] answers for this request now.
    #[serde(skip)]
    pub decision: Option<AccessDecision>,
}

impl AccessDecision {
    fn from_pb(pb::TestAccessResponse { allowed, reason, acl }: pb::TestAccessResponse) -> Result<Self> {
        Ok(Self { is_allowed: allowed, reason, acl: acl.map(Acl::from_pb).transpose()? })
    }
}

impl Security {
    /// Returns whether a principal may perform an operation, and why. The answer assumes that the cluster enforces
    /// permissions.
    ///
    /// # Errors
    /// `INVALID_REQUEST` for an invalid principal or host.
    pub async fn test_access(&self, test: AccessTest) -> Result<AccessDecision> {
        self.test_access_boxed(test).await
    }

    #[inline(never)]
    fn test_access_boxed(&self, test: AccessTest) -> BoxFuture<'_, Result<AccessDecision>> {
        Box::pin(async move {
            let answer = self.cluster.call_admin(&test.0);
            AccessDecision::from_pb(answer.await?)
        })
    }

    /// Lists the requests that were denied for lack of permission: the last 10 000 distinct ones of each running
    /// broker. A broker forgets them when it restarts.
    ///
    /// # Errors
    /// Only errors that every call may return, such as `PERMISSION_DENIED`.
    pub async fn list_denials(&self) -> Result<Denials> {
        self.list_denials_boxed().await
    }

    #[inline(never)]
    fn list_denials_boxed(&self) -> BoxFuture<'_, Result<Denials>> {
        Box::pin(async move {
            let request = pb::ListDenialsRequest { with_subjects: true };
            let answer = self.cluster.call_admin(&request);
            let pb::ListDenialsResponse { denials, silent_brokers, decisions } = answer.await?;
            let mut decisions = decisions.into_iter();
            let denial = |denial: pb::Denial| {
                Ok(Denial {
                    principal: denial.principal,
                    host: denial.host,
                    operation: Operation::from_pb(denial.operation)?,
                    resource: Resource::from_pb(denial.resource_type, denial.name)?,
                    count: denial.count,
                    last_ms: denial.last_ms,
                    decision: decisions.next().map(AccessDecision::from_pb).transpose()?,
                })
            };
            Ok(Denials { denials: denials.into_iter().map(denial).collect::<Result<_>>()?, silent_brokers })
        })
    }
}
